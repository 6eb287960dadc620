// A worker of mix.py. The first argument names the library: ioredis or node-redis.
const { setTimeout: pause } = require("node:timers/promises");

const [library, port, channel, script, ...lanes] = process.argv.slice(2);
const heard = (message) => console.log(`heard ${message}`);
const report = (lane) => (error) => console.log(`error ${lane} ${error}`);

async function ioredis() {
  const Redis = require("ioredis");
  const connect = () => new Redis(Number(port), "127.0.0.1").on("error", report("client"));
  const [client, subscriber] = [connect(), connect()];
  await subscriber.on("message", (_, message) => heard(message)).subscribe(channel);
  return (lane, key, plain, scripted) => [
    client.get(key),
    client.incr(lane),
    client.publish(channel, plain),
    client.hgetall("hash"),
    client.eval(script, 1, lane, channel, scripted),
  ];
}

// In RESP3, which is its default, the subscription shares the connection of the commands.
async function nodeRedis() {
  const client = require("redis").createClient({ url: `redis://127.0.0.1:${port}` });
  await client.on("error", report("client")).connect();
  await client.subscribe(channel, heard);
  return (lane, key, plain, scripted) => [
    client.get(key),
    client.incr(lane),
    client.publish(channel, plain),
    client.hGetAll("hash"),
    client.eval(script, { keys: [lane], arguments: [channel, scripted] }),
  ];
}

async function runLane(send, lane) {
  for (let n = 1; ; n++) {
    await Promise.all(send(lane, `value:${n % 4}`, `${lane} ${2 * n - 1}`, `${lane} ${2 * n}`))
      .then(([value, first, , hash, second]) => {
        const fields = Object.keys(hash).length;
        console.log(`done ${lane} ${n} ${value.length} ${fields} ${first} ${second}`);
      })
      .catch(report(lane));
    await pause(20);
  }
}

(library === "ioredis" ? ioredis() : nodeRedis()).then((send) => {
  for (const lane of lanes) runLane(send, lane);
});
