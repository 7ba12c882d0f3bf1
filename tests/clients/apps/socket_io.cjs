// Two socket.io servers with the Redis adapter: a client of one hears every broadcast of the other, in order.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { createAdapter } = require("@socket.io/redis-adapter");
const Redis = require("ioredis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const { run } = require("./steps.cjs");

async function serve(url) {
  const [publisher, subscriber] = [new Redis(url), new Redis(url)];
  await Promise.all([once(publisher, "ready"), once(subscriber, "ready")]);
  const http = createServer();
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber, { requestsTimeout: 120_000 }) });
  server.on("connection", (socket) => socket.join("room"));
  await Promise.all([once(http.listen(0, "127.0.0.1"), "listening"), subscriber.ping()]);
  return server;
}

async function main() {
  const [one, other] = [await serve(process.env.REDIS_URL), await serve(process.env.OTHER_URL)];
  const client = io(`http://127.0.0.1:${other.httpServer.address().port}`, { transports: ["websocket"] });
  await once(client, "connect");
  const steps = await run(async (number) => {
    one.to("room").emit("chat", number);
    assert.deepEqual(await once(client, "chat"), [number]);
    assert.deepEqual((await one.in("room").fetchSockets()).map((socket) => socket.id), [client.id]);
  });
  console.log(`${steps} broadcasts heard`);
  process.exit();
}

main();
