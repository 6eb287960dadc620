// ioredis renews a JWT as in docs/operate/security.md. Usage: tokens_ioredis.cjs PORT KEY_FILE USER
const assert = require("node:assert");
const crypto = require("node:crypto");
const fs = require("node:fs");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

const [port, keyFile, username] = process.argv.slice(2);
const LIFE_MS = 3000;

async function fetchToken() {
  const exp = (Date.now() + LIFE_MS) / 1000;
  const claims = { iss: "https://idp.example", aud: "quoring", oid: username, exp };
  const message = [{ alg: "RS256", kid: "RS256" }, claims]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  const signature = crypto.sign("sha256", Buffer.from(message), fs.readFileSync(keyFile));
  return `${message}.${signature.toString("base64url")}`;
}

async function connect(more) {
  const address = { host: "127.0.0.1", port: Number(port) };
  return new Redis({ ...address, username, password: await fetchToken(), ...more });
}

// Returns the id of the one connection that has served all commands.
async function work(redis, forMs) {
  const [id, until] = [await redis.client("ID"), Date.now() + forMs];
  while (Date.now() < until) {
    const count = await redis.incr("ioredis");
    assert.equal(await redis.get("ioredis"), String(count));
    await sleep(5);
  }
  assert.equal(await redis.client("ID"), id);
  return id;
}

async function main() {
  const redis = await connect();
  redis.on("error", assert.ifError);
  const renewal = setInterval(async () => {
    redis.options.password = await fetchToken();
    if (redis.status === "ready") await redis.auth(username, redis.options.password);
  }, LIFE_MS / 10);
  const unrenewed = await connect({ retryStrategy: null });
  const ended = once(unrenewed, "end");

  const first = await work(redis, LIFE_MS + 100);
  await ended;
  // The first token has ended, so the new connection needs a later one.
  redis.disconnect(true);
  await once(redis, "reconnecting");
  assert.notEqual(await work(redis, LIFE_MS + 100), first);
  clearInterval(renewal);
  await redis.quit();
  console.log(`tokens with ioredis ${require("ioredis/package.json").version}: passed`);
}

main();
