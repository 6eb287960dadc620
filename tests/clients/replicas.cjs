// For replicas.py: reads the keys of each input line at replicas, and prints their values.
const { Cluster } = require("ioredis");

const nodes = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const client = new Cluster(nodes, { scaleReads: "slave" }).on("error", () => {});
require("readline")
  .createInterface({ input: process.stdin })
  .on("line", async (line) => {
    const reads = line.split(" ").map((key) => client.get(key).catch(() => "error"));
    console.log((await Promise.all(reads)).join(" "));
  });
