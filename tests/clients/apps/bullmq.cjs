// BullMQ with plain, delayed, prioritised and retried jobs. The last job's result comes back as an event.
const assert = require("node:assert/strict");
const { Queue, QueueEvents, Worker } = require("bullmq");
const { note, run } = require("./steps.cjs");

const { hostname: host, port } = new URL(process.env.REDIS_URL);
const options = { connection: { host, port: Number(port) }, prefix: `${process.env.KVORUM_TAG}bull` };
const kinds = [{}, { delay: 20 }, { priority: 3 }, { attempts: 3 }];

async function work(job) {
  if (job.opts.attempts > 1 && job.attemptsMade === 0) throw new Error("the first attempt fails");
  note("done", job.data.number);
  return job.data;
}

async function produce() {
  const queue = new Queue("jobs", { ...options, defaultJobOptions: { removeOnComplete: 100 } });
  await run(async (number) => {
    await queue.add("job", { number }, kinds[number % kinds.length]);
    note("accepted", number);
  });
  const events = new QueueEvents("jobs", { ...options, lastEventId: "0-0" });
  const last = await queue.add("job", { number: -1 });
  assert.deepEqual(await last.waitUntilFinished(events), { number: -1 });
  process.exit();
}

if (process.argv[2] === "worker") new Worker("jobs", work, { ...options, concurrency: 2 }).on("error", console.log);
else produce();
