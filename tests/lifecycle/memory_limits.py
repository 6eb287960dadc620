"""Fills servers with default settings under a real memory limit. The kernel must kill none.

memory_limits.py QUORING QUORING_CTL
"""

import os
import socket
from contextlib import ExitStack
from pathlib import Path

from check import ENV, QUORING, ask, encode, limited_cgroup, main, reserve_port, spawn, until

MIB = 1 << 20
VALUE = os.urandom(1000)
BATCH_KEYS = 1000


class Server:
    def __init__(self, stack: ExitStack, name: str, limit_bytes: int, flags: str = "") -> None:
        self.stack, self.name, self.port = stack, name, reserve_port(stack)
        cgroup = limited_cgroup(stack, f"quoring-{os.getpid()}-{name}", limit_bytes)
        assert cgroup, "this check needs the right to make a memory cgroup"
        self.argv = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(cgroup), QUORING]
        self.argv += f"--dir {name} --bind 127.0.0.1 --port {self.port} --cores 2 {flags}".split()
        self.start()

    def start(self) -> None:
        self.process = spawn(self.stack, self.name, self.argv, ENV)

    def kill(self) -> None:
        status = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        print(self.name, *(line for line in status if line.startswith("VmHWM")))
        self.process.kill()
        self.process.wait()

    def ask(self, commands: list[list[bytes]]) -> list[bytes]:
        status = self.process.poll()
        assert status is None, f"{self.name} ended with {status}, perhaps at its memory limit"
        return ask(self.port, commands)

    def info(self, name: str) -> str | None:
        lines = self.ask([[b"INFO"]])[0].decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line).get(name)

    def await_ready(self) -> None:
        until(f"{self.name} to serve", lambda: self.info("quoring_ready") == "1")

    def write(self, batch: int, *options: bytes) -> list[bytes]:
        return self.ask([[b"SET", key, VALUE, *options] for key in keys(batch)])

    def fill(self, batches: range) -> int:
        """Writes until a write is refused, and returns the number of acknowledged writes."""
        count = 0
        for batch in batches:
            replies = self.write(batch)
            count += replies.count(b"+OK")
            if errors := [it for it in replies if it != b"+OK"]:
                assert all(it.startswith(b"-OOM") for it in errors), errors[0]
                break
        return count


def keys(batch: int) -> list[bytes]:
    return [b"key:%d:%d" % (batch, it) for it in range(BATCH_KEYS)]


def writes_are_refused_in_time(stack: ExitStack) -> None:
    server = Server(stack, "full", 400 * MIB)
    server.await_ready()
    count = server.fill(range(1000))
    assert 200_000 < count < 320_000, f"the server took {count} keys"
    assert server.info("maxmemory") == "0"
    for attempt in range(1, 4):
        server.kill()
        server.start()
        server.await_ready()
        assert server.ask([[b"DBSIZE"], [b"GET", keys(0)[0]]]) == [b":%d" % count, VALUE]
        count += server.fill(range(attempt * 1000, attempt * 1000 + 1000))
    for batch in range(150):
        assert server.ask([[b"DEL", *keys(batch)]]) == [b":%d" % BATCH_KEYS]
    until("writes to resume", lambda: set(server.write(0)) == {b"+OK"})
    server.kill()


def slow_readers_evict_nothing(stack: ExitStack) -> None:
    server = Server(stack, "cache", 400 * MIB, "--maxmemory 100mb --maxmemory-policy volatile-lru")
    server.await_ready()
    for batch in range(20):
        server.write(batch, b"EX", b"3600")
    server.ask([[b"RPUSH", b"list", *[VALUE] * 10_000]])
    # Together these replies exceed the limit of the control group.
    for _ in range(60):
        reader = stack.enter_context(socket.create_connection(("127.0.0.1", server.port)))
        reader.sendall(encode([[b"LRANGE", b"list", b"0", b"-1"]]))
        reader.recv(1)
    assert set(server.write(20)) == {b"+OK"}
    assert (server.info("evicted_keys"), server.ask([[b"DBSIZE"]])) == ("0", [b":21001"])
    server.kill()


def the_smallest_node_sets_the_bound(stack: ExitStack) -> None:
    peers = ",".join(f"{it}=127.0.0.1:{reserve_port(stack)}" for it in (1, 2, 3))
    flags = f"--nodes {peers} --election-timeout-ms 2000"
    limits = {1: 2048 * MIB, 2: 2048 * MIB, 3: 500 * MIB}
    nodes = [Server(stack, f"unequal{it}", limits[it], f"{flags} --node {it}") for it in limits]
    large, _, small = nodes
    for node in nodes:
        node.await_ready()
    if small.info("role") == "master":
        small.ask([[b"FAILOVER"]])
    until("a large node to lead", lambda: small.info("role") != "master")
    count = large.fill(range(1000))
    assert 250_000 < count < 440_000, f"the cluster took {count} keys"
    read = [[b"READONLY"], [b"DBSIZE"]]
    until("the small node to have all keys", lambda: small.ask(read)[1] == b":%d" % count)
    for batch in range(150):
        assert large.ask([[b"DEL", *keys(batch)]]) == [b":%d" % BATCH_KEYS]
    until("writes to resume", lambda: set(large.write(0)) == {b"+OK"})
    for node in nodes:
        node.kill()


def the_chart_bears_an_absent_follower(stack: ExitStack) -> None:
    """Uses the shards, `maxmemory` and memory limit of the Helm chart."""
    peers = ",".join(f"{it}=127.0.0.1:{reserve_port(stack)}" for it in (1, 2, 3))
    flags = f"--shards 16 --maxmemory 1500mb --nodes {peers} --election-timeout-ms 2000"
    nodes = [Server(stack, f"node{it}", 2048 * MIB, f"{flags} --node {it}") for it in (1, 2, 3)]
    for node in nodes:
        node.await_ready()
    leader, follower, absent = sorted(nodes, key=lambda it: it.info("role") != "master")
    assert leader.fill(range(1200)) == 1200 * BATCH_KEYS
    absent.kill()
    assert leader.fill(range(1000)) == 1000 * BATCH_KEYS
    # The leader has no room to replicate this value.
    assert leader.ask([[b"SET", b"large", bytes(200 * MIB)]])[0].startswith(b"-OOM")
    assert leader.ask([[b"SET", b"last", b"1"]]) == [b"+OK"]
    absent.start()
    read = [[b"READONLY"], [b"GET", b"last"]]
    until("the follower to catch up", lambda: absent.ask(read)[1] == b"1")
    for node in (leader, follower, absent):
        assert node.ask([[b"DBSIZE"]]) == [b":1200001"]
    for node in (absent, follower, leader):
        node.kill()


def run(stack: ExitStack) -> None:
    writes_are_refused_in_time(stack)
    slow_readers_evict_nothing(stack)
    the_smallest_node_sets_the_bound(stack)
    the_chart_bears_an_absent_follower(stack)


if __name__ == "__main__":
    main(run)
