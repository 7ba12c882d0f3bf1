// node-redis's json and bf. Usage: PORT plain|cluster…; prints a line for each client that passed.
import assert, { deepEqual as equal } from "node:assert/strict";
import { createRequire } from "node:module";

const { createClient, createCluster, RESP_TYPES } = createRequire(process.env.KVORUM_NODE_MODULES + "/")("redis");
const [port, ...modes] = process.argv.slice(2);
const socket = { host: "127.0.0.1", port: Number(port), connectTimeout: 60_000 };
const BIKE = { name: "Åsa", stock: 2, price: 9.5, sold: false, tags: ["a"], parts: [{ kg: 1 }, { kg: 3 }] };
// With three shards, each has one of these tags.
const TAGS = ["{a}", "{b}", "{c}"];

async function documents({ json }, key) {
  equal(await json.get(key), null);
  equal(await json.set(key, "$", BIKE, { condition: "XX" }), null);
  equal(await json.set(key, "$", BIKE), "OK");
  equal(await json.set(key, "$", {}, { condition: "NX" }), null);
  equal(await json.get(key), BIKE);
  equal(await json.get(key, { path: ".name" }), "Åsa");
  equal(await json.get(key, { path: "$.parts[?(@.kg>1)].kg" }), [3]);
  equal(await json.get(key, { path: ["$.stock", "$..kg"] }), { "$.stock": [2], "$..kg": [1, 3] });
  equal(await json.type(key, { path: "$.price" }), ["number"]);
  equal(await json.objKeys(key), Object.keys(BIKE));
  equal(await json.objLen(key, { path: "$.parts[*]" }), [1, 1]);
  assert.ok((await json.debugMemory(key)) > 0);

  equal(await json.numIncrBy(key, "$..kg", 2), [3, 5]);
  equal(await json.numMultBy(key, "$.price", 0.5), [4.75]);
  equal(await json.toggle(key, "$.sold"), [1]);
  equal(await json.strAppend(key, "bc", { path: "$.tags[0]" }), [3]);
  equal(await json.strLen(key, { path: "$.stock" }), [null]);
  equal(await json.arrAppend(key, "$.tags", "d", "e"), [3]);
  equal(await json.arrInsert(key, "$.tags", 0, 7), [4]);
  equal(await json.arrIndex(key, "$.tags", "d"), [2]);
  equal(await json.arrPop(key, { path: "$.tags" }), ["e"]);
  equal(await json.arrTrim(key, "$.tags", 1, 1), [1]);
  equal(await json.arrLen(key, { path: ".tags" }), 1);
  equal(await json.merge(key, "$", { name: null, new: 1 }), "OK");
  equal(await json.clear(key, { path: "$.parts" }), 1);
  equal(await json.forget(key, { path: "$.sold" }), 1);
  equal(await json.get(key), { stock: 2, price: 4.75, tags: ["abc"], parts: [], new: 1 });
  equal(await json.del(key), 1);
  await assert.rejects(json.set(key, "$.name", 1), /at the root/);
}

async function severalDocuments(client, keys) {
  equal(await client.json.mSet(keys.map((key, n) => ({ key, path: "$", value: { n } }))), "OK");
  equal(await client.json.mGet([...keys, `${keys[0]}:absent`], "$.n"), [[0], [1], [2], null]);
  const transaction = client.multi().json.numIncrBy(keys[0], "$.n", 5).json.get(keys[1]).bf.add(`${keys[2]}:seen`, "a");
  equal(await transaction.exec(), [[5], { n: 1 }, true]);
}

async function filters({ bf }, binary, key) {
  const items = Array.from({ length: 20 }, (_, number) => `${number}`);
  const allButFirst = [false, ...items.map(() => true)];
  equal(await bf.reserve(key, 1e-6, 10, { EXPANSION: 4 }), "OK");
  await assert.rejects(bf.reserve(key, 0.01, 10), /item exists/);
  equal([await bf.add(key, "a"), await bf.add(key, "a")], [true, false]);
  equal(await bf.mAdd(key, ["a", ...items]), allButFirst);
  equal([await bf.exists(key, "a"), await bf.exists(key, "b")], [true, false]);
  equal(await bf.insert(key, ["a", "b"], { NOCREATE: true }), [false, true]);
  equal(await bf.card(key), 22);
  const { Size, ...info } = await bf.info(key);
  assert.ok(Size > 0);
  equal(info, { Capacity: 50, "Number of filters": 2, "Number of items inserted": 22, "Expansion rate": 4 });

  for (let part = await binary.bf.scanDump(key, 0); part.iterator; part = await binary.bf.scanDump(key, part.iterator)) {
    equal(await bf.loadChunk(`${key}:copy`, part.iterator, part.chunk), "OK");
  }
  equal(await bf.mExists(`${key}:copy`, ["c", ...items]), allButFirst);

  equal(await bf.insert(`${key}:full`, ["a", "b"], { CAPACITY: 2, ERROR: 1e-6, NONSCALING: true }), [true, true]);
  await assert.rejects(bf.add(`${key}:full`, "c"), /full/);
}

async function connect(mode, options) {
  const client = mode === "cluster" ? createCluster({ rootNodes: [{ socket }], ...options }) : createClient({ socket, ...options });
  await client.connect();
  return client;
}

for (const mode of modes) {
  for (const RESP of [2, 3]) {
    const client = await connect(mode, { RESP });
    const binary = await connect(mode, { RESP, commandOptions: { typeMapping: { [RESP_TYPES.BLOB_STRING]: Buffer } } });
    const prefix = `node:${mode}:${RESP}`;
    for (const tag of TAGS) {
      await documents(client, `${prefix}:document:${tag}`);
      await filters(client, binary, `${prefix}:filter:${tag}`);
    }
    // A cluster-aware client requires one slot. A plain client's keys are on several shards.
    const group = mode === "cluster" ? `{${prefix}}` : prefix;
    await severalDocuments(client, TAGS.map((tag) => `${group}:${tag}`));
    await Promise.all([client.close(), binary.close()]);
    console.log(`${mode} RESP${RESP}`);
  }
}
