// ioredis and node-redis as cluster and Sentinel clients. Usage: cluster|sentinel PORT…; prints lines of JSON.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(process.env.KVORUM_NODE_MODULES + "/");
const [mode, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const say = (value) => new Promise((done) => process.stdout.write(JSON.stringify(value) + "\n", done));

// Counts and scans the keys of all servers. Each is a function that sends a command.
async function survey(servers) {
  const found = { count: 0, keys: [] };
  for (const call of servers) {
    found.count += await call("DBSIZE");
    let cursor = "0";
    do {
      const [next, keys] = await call("SCAN", cursor, "COUNT", "1000");
      found.keys.push(...keys);
      cursor = next;
    } while (cursor !== "0");
  }
  return found;
}

if (mode === "cluster") {
  const io = new (require("ioredis").Cluster)([nodes[0]], { scaleReads: "all", slotsRefreshTimeout: 30_000 });
  const other = require("redis").createCluster({ rootNodes: [{ socket: nodes[0] }], useReplicas: true });
  await other.connect();
  for (let number = 0; number < 30; number++) {
    await io.set(`key:${number}`, number);
    assert.deepEqual([await io.get(`key:${number}`), await other.get(`key:${number}`)], [`${number}`, `${number}`]);
  }
  await say(await survey(io.nodes("master").map((node) => (...args) => node.call(...args))));
  const masters = await Promise.all(other.masters.map((master) => other.nodeClient(master)));
  await say(await survey(masters.map((node) => (...args) => node.sendCommand(args))));
} else {
  const client = new (require("ioredis"))({ sentinels: nodes, name: "mymaster", failoverDetector: true });
  client.on("error", () => {});
  // ioredis gives up for good if +switch-master arrives while it is asking a sentinel for the master.
  client.on("end", () => client.connect().catch(() => {}));
  for await (const _ of createInterface({ input: process.stdin })) {
    for (let attempt = 0; ; attempt++) {
      try {
        await client.set("key:0", "ioredis");
        const port = Number((await client.info("server")).match(/tcp_port:(\d+)/)[1]);
        await say({ port, ...(await survey([(...args) => client.call(...args)])) });
        break;
      } catch (error) {
        if (attempt === 100) throw error;
        await sleep(100);
      }
    }
  }
}
process.exit(0);
