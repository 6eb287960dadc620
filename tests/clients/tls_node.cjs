// ioredis and node-redis over TLS, at the server of tls_python.py. Usage: tls_node.cjs PORT DIRECTORY
const assert = require("node:assert");
const { readFileSync } = require("node:fs");
const Redis = require("ioredis");
const { createClient } = require("redis");

async function check(send, user) {
  const value = "0123456789".repeat(100_000);
  const commands = [["ACL", "WHOAMI"], ["SET", "a", value], ["GET", "a"]];
  assert.deepEqual(await Promise.all(commands.map(send)), [user, "OK", value]);
}

async function main(port, directory) {
  const read = (file) => readFileSync(`${directory}/${file}`);
  const [host, ca] = ["127.0.0.1", read("ca.crt")];
  const own = { ca, cert: read("app.crt"), key: read("app.key") };
  for (const [login, tls, user] of [
    [{ password: "word" }, { ca }, "default"],
    [{ username: "app", password: "own" }, { ca }, "app"],
    [{}, own, "app"],
    [{}, { ...own, maxVersion: "TLSv1.2" }, "app"],
  ]) {
    const io = new Redis({ host, port, tls, ...login });
    await check((words) => io.call(...words), user);
    await io.quit();
    const socket = { host, port, tls: true, ...tls };
    const client = await createClient({ socket, ...login }).connect();
    await check((words) => client.sendCommand(words), user);
    await client.close();
  }
  console.log("TLS with ioredis and node-redis: passed");
}

main(Number(process.argv[2]), process.argv[3]);
