// The ioredis client of shared.py. Usage: shared.cjs PORT WORKLOAD KEYS RATE SECONDS
//
// Node's timers fire once a millisecond at most, and each tick issues the requests that are due.
// Latency counts from the call, since the timer's delay would hide differences between servers.
const Redis = require("ioredis");

// The JavaScript compiler needs about this long.
const WARM_UP_MS = 1000;
const VALUE = "v".repeat(64);

const [port, workload, keys, rate, seconds] = process.argv.slice(2);
const redis = new Redis(Number(port), "127.0.0.1", { retryStrategy: null });
redis.defineCommand("count", { numberOfKeys: 1, lua: "return redis.call('INCR', KEYS[1])" });

const key = (prefix) => prefix + String(Math.floor(Math.random() * keys)).padStart(12, "0");
const requests = {
  set: () => redis.set(key("bench:"), VALUE),
  get: () => redis.get(key("bench:")),
  mixed: () => (Math.random() < 0.9 ? requests.get() : requests.set()),
  multi: (name = key("bench:counter:")) => redis.multi().incr(name).expire(name, 600).exec(),
  script: () => redis.count(key("bench:counter:")),
};

async function main() {
  await redis.ping();
  const latencies = [];
  let [due, sent, answered] = [performance.now(), 0, 0];
  const from = due + WARM_UP_MS;
  const until = from + 1000 * seconds;
  while (due < until || answered < sent) {
    const now = Math.min(performance.now(), until);
    for (; due < now; due -= (Math.log(1 - Math.random()) * 1000) / rate) {
      const began = performance.now();
      sent += 1;
      // A failed request ends the process, as an unhandled rejection.
      requests[workload]().then(() => {
        answered += 1;
        if (began >= from) latencies.push(1000 * (performance.now() - began));
      });
    }
    await new Promise((resolve) => setTimeout(resolve, 1));
  }
  redis.disconnect();
  latencies.sort((a, b) => a - b);
  const [p50, p99] = [0.5, 0.99].map((share) => latencies[Math.floor(share * latencies.length)]);
  console.log(JSON.stringify({ rate: latencies.length / seconds, p50, p99, sent }));
}

main();
