// A program of queues.py, with BullMQ (`bullmq`), its flows (`bullmq-flows`) or Bull (`bull`).
const { createInterface } = require("node:readline");
const { setTimeout: pause } = require("node:timers/promises");
const Bull = require("bull");
const { FlowProducer, Queue, Worker } = require("bullmq");

const [name, role, port] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };
// BullMQ reports each lost connection, and connects again by itself.
const quiet = (client) => client.on("error", () => {});

// By default an interrupted job comes back only after 30 s, and only once.
const recovery = { lockDuration: 2000, stalledInterval: 500, maxStalledCount: 10 };
const bull = () => quiet(new Bull(name, { redis: connection, settings: recovery }));

// Flows and addBulk call their scripts inside MULTI.
function adder() {
  if (name === "bull") {
    const queue = bull();
    return (data, opts) => queue.addBulk([{ data, opts }]);
  }
  if (name === "bullmq-flows") {
    const flows = quiet(new FlowProducer({ connection }));
    const job = (data, opts) => ({ name: "job", queueName: name, data, opts });
    return (data, opts) =>
      flows.add({ ...job(data, opts), children: [job({}, { jobId: `child-${opts.jobId}` })] });
  }
  const queue = quiet(new Queue(name, { connection }));
  return (data, opts) => queue.add("job", data, opts);
}

async function produce() {
  const add = adder();
  for await (const number of createInterface({ input: process.stdin })) {
    try {
      await add({ number }, { jobId: `job-${number}` });
      console.log(`added ${number}`);
    } catch (error) {
      console.log(`error ${error.message}`);
    }
  }
}

async function job({ data }) {
  await pause(20);
  if (data.number) console.log(`done ${data.number}`);
}

if (role === "produce") {
  produce();
} else if (name === "bull") {
  bull().process(job);
} else {
  quiet(new Worker(name, job, { connection, runRetryDelay: 500, ...recovery }));
}
