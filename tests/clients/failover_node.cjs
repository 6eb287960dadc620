// A worker of failover.py. The first argument names the library: ioredis or node-redis.
const { setTimeout: pause } = require("node:timers/promises");

const [key, mode, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const heard = () => console.log("heard");
// Both libraries report each lost connection, and connect again by themselves.
const quiet = (client) => client.on("error", () => {});

async function ioredis() {
  const Redis = require("ioredis");
  const connect = () =>
    mode === "cluster"
      ? new Redis.Cluster(nodes, { shardedSubscribers: true })
      : new Redis({ sentinels: nodes, name: "mymaster", failoverDetector: true });
  const [client, subscriber] = [connect(), connect()].map(quiet);
  await subscriber.on("smessage", heard).ssubscribe(key);
  return [(number) => client.sadd(key, number), () => client.spublish(key, "m")];
}

async function nodeRedis() {
  const { createCluster, createSentinel } = require("redis");
  const client =
    mode === "cluster"
      ? createCluster({
          rootNodes: nodes.map((socket) => ({ socket })),
          // By default it asks for the new leader only after 5 s.
          topologyRefreshOnReconnectionAttemptStrategy: 200,
        })
      : createSentinel({ name: "mymaster", sentinelRootNodes: nodes });
  await quiet(client).connect();
  await client.sSubscribe(key, heard);
  return [(number) => client.sAdd(key, number), () => client.sPublish(key, "m")];
}

async function main() {
  const [add, publish] = await (key === "ioredis" ? ioredis() : nodeRedis());
  for (let number = 0; number < 20000; number++) {
    try {
      await add(String(number));
      console.log(`added ${key} ${number}`);
      await publish();
    } catch (error) {
      console.log(`error ${error.message || error.constructor.name}`);
    }
    await pause(10);
  }
}

main();
