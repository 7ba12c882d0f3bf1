// Bull with plain, delayed, prioritised and retried jobs. The last job's result is read back.
const assert = require("node:assert/strict");
const Queue = require("bull");
const { note, run } = require("./steps.cjs");

const queue = new Queue("jobs", process.env.REDIS_URL, { prefix: `${process.env.KVORUM_TAG}bull` }).on("error", console.log);
const kinds = [{}, { delay: 20 }, { priority: 3 }, { attempts: 3 }];

async function work(job) {
  if (job.opts.attempts > 1 && job.attemptsMade === 0) throw new Error("the first attempt fails");
  note("done", job.data.number);
  return job.data;
}

async function produce() {
  await run(async (number) => {
    await queue.add({ number }, kinds[number % kinds.length]);
    note("accepted", number);
  });
  const last = await queue.add({ number: -1 });
  assert.deepEqual(await last.finished(), { number: -1 });
  process.exit();
}

if (process.argv[2] === "worker") queue.process(2, work);
else produce();
