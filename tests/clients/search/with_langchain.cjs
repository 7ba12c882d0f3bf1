// LangChain.js's vector store, and the node-redis 4 that it runs on.
const assert = require("node:assert/strict");
const { RedisVectorStore } = require("@langchain/redis");
const { createClient } = require("redis");

const embed = (text) => ["cat", "dog", "fish"].map((word) => (text.includes(word) ? 1 : 0.01));
const embeddings = { embedQuery: async (text) => embed(text), embedDocuments: async (texts) => texts.map(embed) };

async function main() {
  const client = await createClient({ url: process.argv[2] }).connect();
  const store = new RedisVectorStore(embeddings, { redisClient: client, indexName: "pets" });
  for (const [pageContent, home] of [["a cat", "house"], ["a dog", "yard"], ["a fish", "a pond nearby"]]) {
    await store.addDocuments([{ pageContent, metadata: { home } }]);
  }
  assert.equal((await store.similaritySearch("my dog", 1))[0].pageContent, "a dog");
  assert.deepEqual((await store.similaritySearch("my dog", 3, ["pond"])).map((it) => it.metadata), [{ home: "a pond nearby" }]);

  const info = await client.ft.info("pets");
  const figures = [info.numDocs, info.hashIndexingFailures, info.indexing, info.percentIndexed, info.cursorStats.globalTotal];
  assert.deepEqual(figures.map(Number), [3, 0, 0, 1, 0]);
  assert.equal((await client.ft.search("pets", "cat", { HIGHLIGHT: true })).documents[0].value.content, "a <b>cat</b>");
  assert.equal((await client.ft.configGet("TIMEOUT")).TIMEOUT, "5000");
  await store.delete({ deleteAll: true });
  assert.equal(await client.dbSize(), 0);
  await client.quit();
}

main();
