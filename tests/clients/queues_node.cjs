// A program of queues.py, with BullMQ.
const { createInterface } = require("node:readline");
const { setTimeout: pause } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const [name, role, port] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };
// BullMQ reports each lost connection, and connects again by itself.
const quiet = (client) => client.on("error", () => {});

async function produce() {
  const queue = quiet(new Queue(name, { connection }));
  for await (const number of createInterface({ input: process.stdin })) {
    try {
      await queue.add("job", { number }, { jobId: `job-${number}` });
      console.log(`added ${number}`);
    } catch (error) {
      console.log(`error ${error.message}`);
    }
  }
}

async function job({ data }) {
  await pause(20);
  console.log(`done ${data.number}`);
}

if (role === "produce") {
  produce();
} else {
  // By default an interrupted job comes back only after 30 s, and only once.
  const recovery = { lockDuration: 2000, stalledInterval: 500, maxStalledCount: 10 };
  quiet(new Worker(name, job, { connection, runRetryDelay: 500, ...recovery }));
}
