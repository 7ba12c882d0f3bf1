// Adds COUNT jobs one by one, while a worker runs ten at a time. Ends when all are done.
const { Queue, Worker } = require("bullmq");

const [port, count] = process.argv.slice(2).map(Number);
const connection = { host: "127.0.0.1", port };
let done = 0;

new Worker("jobs", async (job) => job.data.number, { connection, concurrency: 10 })
  .on("completed", () => ++done === count && process.exit())
  .on("error", (error) => {
    console.error(error);
    process.exit(1);
  });

(async () => {
  const queue = new Queue("jobs", { connection });
  for (let number = 0; number < count; number++) await queue.add("job", { number });
})();
