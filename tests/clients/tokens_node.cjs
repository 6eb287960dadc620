// node-redis renews a JWT with its token manager. Usage: tokens_node.cjs PORT KEY_FILE USER
const assert = require("node:assert");
const crypto = require("node:crypto");
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { createClient } = require("redis");
const { TokenManager } = require("@redis/client/dist/lib/authx");

const [port, keyFile, username] = process.argv.slice(2);
const LIFE_MS = 4000;

async function requestToken() {
  const exp = (Date.now() + LIFE_MS) / 1000;
  const claims = { iss: "https://idp.example", aud: "quoring", oid: username, exp };
  const message = [{ alg: "RS256", kid: "RS256" }, claims]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  const signature = crypto.sign("sha256", Buffer.from(message), fs.readFileSync(keyFile));
  return { token: `${message}.${signature.toString("base64url")}`, ttlMs: LIFE_MS };
}

const newProvider = () => ({
  type: "streaming-credentials-provider",
  onReAuthenticationError: assert.ifError,
  async subscribe({ onNext, onError }) {
    const manager = new TokenManager({ requestToken }, { expirationRefreshRatio: 0.1 });
    const pass = (token) => onNext({ username, password: token.value });
    this.renewal = manager.start({ onNext: pass, onError }, LIFE_MS / 10);
    return [{ username, password: (await requestToken()).token }, this.renewal];
  },
});

async function check(RESP) {
  const socket = { host: "127.0.0.1", port: Number(port), reconnectStrategy: false };
  const credentialsProvider = newProvider();
  const client = await createClient({ socket, credentialsProvider, RESP }).connect();
  const first = await client.clientId();
  await sleep(LIFE_MS + 100);
  // Closing would fail an AUTH in flight. The next reply comes after that of the last AUTH.
  credentialsProvider.renewal.dispose();
  assert.equal(await client.clientId(), first);
  client.destroy();
}

Promise.all([2, 3].map(check)).then(() => console.log("tokens with node-redis: passed"));
