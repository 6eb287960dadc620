// The client-side cache of node-redis. Usage: caches.cjs PORT
const assert = require("node:assert");
const { setTimeout: sleep } = require("node:timers/promises");
const { createClient } = require("redis");

async function awaitValue(reader, value) {
  const deadline = Date.now() + 30_000;
  while ((await reader.get("a")) !== value) {
    assert(Date.now() < deadline, "the cache keeps an old value");
    await sleep(1);
  }
}

async function main(port) {
  const socket = { host: "127.0.0.1", port };
  const writer = await createClient({ socket }).connect();
  const reader = await createClient({ socket, RESP: 3, clientSideCache: {} }).connect();
  await writer.set("a", "1");
  assert.deepEqual([await reader.get("a"), await reader.get("a")], ["1", "1"]);
  assert.equal(reader.clientSideCache.stats().hitCount, 1);
  await writer.set("a", "2");
  await awaitValue(reader, "2");
  await writer.flushAll();
  await awaitValue(reader, null);
  await Promise.all([reader.close(), writer.close()]);
  console.log("cache of node-redis: passed");
}

main(Number(process.argv[2]));
