# Three nodes on one Docker host, which form a cluster by themselves. docs/operate/containers.md says how to run them.
name: kvorum

x-node: &node
  image: kvorum
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  # Each node has a volume at /tmp, for `kvorum restore`, `import` and `export`.
  read_only: true
  user: "999:999"
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # maxmemory follows from this limit.
  mem_limit: ${KVORUM_MEMORY:-1g}
  environment:
    KVORUM_CLUSTER_SECRET: ${KVORUM_CLUSTER_SECRET:?set it to the output of openssl rand -hex 32}
    KVORUM_PASSWORD: ${KVORUM_PASSWORD:?set it to the password for clients}
  # The service's name is the node's host name.
  entrypoint: [redis-server, --cluster-enabled=yes, "--cluster-peers=node-1,node-2,node-3", --http-port=9121]
  healthcheck:
    test: [CMD, kvorum, health]
    interval: 5s
    timeout: 3s
    start_period: 10m

services:
  node-1:
    <<: *node
    build: ../..
    command: [--cluster-announce-ip, node-1]
    ports: ["127.0.0.1:7001:6379", "127.0.0.1:9121:9121"]
    volumes: ["node-1:/data", "node-1-tmp:/tmp"]
  node-2:
    <<: *node
    command: [--cluster-announce-ip, node-2]
    ports: ["127.0.0.1:7002:6379", "127.0.0.1:9122:9121"]
    volumes: ["node-2:/data", "node-2-tmp:/tmp"]
  node-3:
    <<: *node
    command: [--cluster-announce-ip, node-3]
    ports: ["127.0.0.1:7003:6379", "127.0.0.1:9123:9121"]
    volumes: ["node-3:/data", "node-3-tmp:/tmp"]

volumes:
  node-1:
  node-2:
  node-3:
  node-1-tmp:
  node-2-tmp:
  node-3-tmp:
