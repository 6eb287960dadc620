// A worker of leaders.py. The first argument names the library: ioredis or socket.io.
const { once } = require("node:events");
const { createServer } = require("node:http");
const { setTimeout: pause } = require("node:timers/promises");
const Redis = require("ioredis");

const [library, port] = process.argv.slice(2);
let [sent, heard] = [0, 0];

// ioredis reconnects silently, so a lost connection counts as an error too.
function connect(activity) {
  const client = new Redis(Number(port), "127.0.0.1");
  client.on("error", (error) => console.log(`error ${activity} ${error.message}`));
  return client.on("close", () => console.log(`error ${activity} disconnected`));
}

function hear(number) {
  const expected = heard + 1;
  heard = Number(number);
  console.log(heard === expected ? "ok message" : `error message ${heard} instead of ${expected}`);
}

async function repeat(activity, step) {
  for (;;) {
    try {
      await step();
      console.log(`ok ${activity}`);
    } catch (error) {
      console.log(`error ${activity} ${error.message}`);
    }
    await pause(2);
  }
}

async function ioredis(writer) {
  await connect("message").on("message", (_, number) => hear(number)).subscribe(library);
  return () => writer.publish(library, ++sent);
}

// One server broadcasts, and a browser's socket at another one listens.
async function socketIo() {
  const { Server } = require("socket.io");
  const { createAdapter } = require("@socket.io/redis-adapter");
  const serve = async () => {
    const [publisher, subscriber] = [connect("write"), connect("message")];
    const http = createServer().listen(0, "127.0.0.1");
    const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
    await once(http, "listening");
    await subscriber.ping();
    return [server, http.address().port];
  };
  const [[sender], [, receiverPort]] = [await serve(), await serve()];
  const socket = require("socket.io-client")(`http://127.0.0.1:${receiverPort}`).on("number", hear);
  await new Promise((resolve) => socket.once("connect", resolve));
  return () => sender.emit("number", ++sent);
}

async function main() {
  const [reader, writer] = [connect("read"), connect("write")];
  const publish = await (library === "ioredis" ? ioredis(writer) : socketIo());
  repeat("read", () => reader.get(library));
  repeat("write", () => writer.incr(library).then(publish));
}

main();
