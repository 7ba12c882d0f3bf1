// The pace of the Node programs, as in steps.py.
const { appendFileSync, existsSync, read } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

exports.note = (file, line) => appendFileSync(file, `${line}\n`);

exports.run = async (step) => {
  let good = 0;
  for (let number = 0, left = 10; left > 0; number++) {
    await new Promise((resolve) => read(0, Buffer.alloc(1), 0, 1, null, resolve));
    const isOver = existsSync("stop");
    try {
      await step(number);
      good++;
    } catch (error) {
      if (error.code === "ERR_ASSERTION" || isOver || !existsSync("faults")) throw error;
      console.log(`step ${number}: ${error}`);
    }
    exports.note("running", number);
    left -= isOver;
    await sleep(20);
  }
  return good;
};
