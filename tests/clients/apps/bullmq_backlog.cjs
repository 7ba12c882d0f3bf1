// `add COUNT` fills a queue with delayed jobs, and `drain` empties it.
// `work` prints the first job that a worker gets, or the worker's third error.
const { Queue, Worker } = require("bullmq");

const [mode, port, count] = process.argv.slice(2);
const options = { connection: { host: "127.0.0.1", port: Number(port) } };

function end(line) {
  console.log(line);
  process.exit();
}

if (mode === "add") {
  const jobs = Array.from({ length: Number(count) }, (_, number) => ({ name: "job", data: { number }, opts: { delay: 1 } }));
  new Queue("jobs", options).addBulk(jobs).then(() => end("added"));
} else if (mode === "drain") {
  const queue = new Queue("jobs", options);
  queue.drain(true).then(async () => end(`${await queue.count()} jobs are left`));
} else {
  let errors = 0;
  const worker = new Worker("jobs", async (job) => end(`took job ${job.id}`), options);
  worker.on("error", (error) => ++errors === 3 && end(`gave up: ${error.message}`));
}
