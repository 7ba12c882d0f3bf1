// go-redis as a cluster and Sentinel client. Usage: cluster|sentinel PORT…; prints lines of JSON.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

type survey struct {
	Port  int      `json:"port"`
	Count int64    `json:"count"`
	Keys  []string `json:"keys"`
	lock  sync.Mutex
}

func (found *survey) scan(ctx context.Context, node *redis.Client) error {
	found.lock.Lock()
	defer found.lock.Unlock()
	keys := node.Scan(ctx, 0, "", 1000).Iterator()
	for keys.Next(ctx) {
		found.Keys = append(found.Keys, keys.Val())
	}
	return keys.Err()
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	ctx, out := context.Background(), json.NewEncoder(os.Stdout)
	var addresses []string
	for _, port := range os.Args[2:] {
		addresses = append(addresses, "127.0.0.1:"+port)
	}
	if os.Args[1] == "cluster" {
		client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addresses[:1], ReadOnly: true})
		for number := 0; number < 30; number++ {
			check(client.Set(ctx, fmt.Sprint("key:", number), "go", 0).Err())
			check(client.Get(ctx, fmt.Sprint("key:", number)).Err())
		}
		found := &survey{Count: client.DBSize(ctx).Val()}
		check(client.ForEachMaster(ctx, found.scan))
		check(out.Encode(found))
		return
	}
	client := redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: addresses})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
			err := client.Set(ctx, "key:0", "go", 0).Err()
			if err == nil {
				break
			} else if time.Now().After(deadline) {
				panic(err)
			}
		}
		found := &survey{Count: client.DBSize(ctx).Val()}
		found.Port, _ = strconv.Atoi(client.ConfigGet(ctx, "port").Val()["port"])
		check(found.scan(ctx, client))
		check(out.Encode(found))
	}
}
