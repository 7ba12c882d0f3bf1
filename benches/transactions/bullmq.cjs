// Keeps a number of empty jobs in flight in one BullMQ queue, with one worker. Prints what examples/load.rs prints; a
// job's latency runs from its addition to its completion. Any error ends the program with status 1.
const { Queue, Worker } = require("bullmq");

const [port, inFlight, seconds] = process.argv.slice(2, 5).map(Number);
const options = { connection: { host: "127.0.0.1", port }, prefix: process.argv[5] };
const queue = new Queue(`jobs${process.pid}`, options);
const worker = new Worker(queue.name, async () => {}, { ...options, concurrency: inFlight });
const times = [];
let [added, completed, begun] = [0, 0, Infinity];

function fail(error) {
  console.error(error.message);
  process.exit(1);
}

function add() {
  added += 1;
  queue.add("job", { at: performance.now() }).catch(fail);
}

queue.on("error", fail);
worker.on("error", fail).on("failed", (_, error) => fail(error));
worker.on("completed", (job) => {
  const now = performance.now();
  completed += 1;
  // The first jobs wait for connections and load the scripts.
  if (completed === inFlight) begun = now;
  else if (completed > inFlight) times.push(now - job.data.at);
  // Jobs complete in bursts, so the measurement lasts until the queue is empty.
  if (now - begun < seconds * 1000) add();
  else if (completed === added) {
    times.sort((a, b) => a - b);
    const percentiles = [50, 99].map((percent) => times[Math.floor((times.length * percent) / 100)]);
    console.log([completed, (times.length * 1000) / (now - begun), ...percentiles].join(" "));
    process.exit();
  }
});
for (let job = 0; job < inFlight; job++) add();
