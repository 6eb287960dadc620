"""Cluster clients read at the followers of a spread cluster, through moves and kill -9.

Usage: replicas.py SERVER [NODE]
"""

import re
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO

import glide_sync as glide
import redis
from failover import ask, free_ports, leader_among, node_flags, start, wait_for
from redis.cluster import ClusterNode, LoadBalancingStrategy
from redis.crc import key_slot

KEYS = [f"key{n}" for n in range(60)]
GET = "return(redis.call('get',KEYS[1]))"
Reader = Callable[[list[str]], list[bytes]]


def connect(ports: list[int], strategy: LoadBalancingStrategy | None = None) -> redis.RedisCluster:
    nodes = [ClusterNode("127.0.0.1", port) for port in ports]
    return redis.RedisCluster(startup_nodes=nodes, load_balancing_strategy=strategy)


def readers_of(stack: ExitStack, ports: list[int]) -> dict[str, Reader]:
    python = connect(ports, LoadBalancingStrategy.ROUND_ROBIN_REPLICAS)
    zone = f"zone{ports.index(holders(ports[0])[1]) + 1}"
    zoned = glide.GlideClusterClient.create(
        glide.GlideClusterClientConfiguration(
            [glide.NodeAddress("127.0.0.1", port) for port in ports],
            read_from=glide.ReadFrom.AZ_AFFINITY,
            client_az=zone,
            request_timeout=5000,
        )
    )
    stack.callback(zoned.close)
    readers: dict[str, Reader] = {
        "redis-py": lambda keys: [python.get(key) for key in keys],
        "EVAL_RO": lambda keys: [python.eval_ro(GET, 1, key) for key in keys],
        "GLIDE": lambda keys: [zoned.get(key) for key in keys],
    }
    if len(sys.argv) > 2:
        words = [sys.argv[2], str(Path(__file__).with_name("replicas.cjs")), *map(str, ports)]
        node = start(stack, words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

        def read(keys: list[str]) -> list[bytes]:
            print(*keys, file=node.stdin, flush=True)
            return node.stdout.readline().encode().split()

        readers["ioredis"] = read
    return readers


def follower_reads(ports: list[int], read: Reader) -> tuple[list[bytes], dict[int, int]]:
    """The values of KEYS, and how many of them each node has read from a copy."""

    def hits() -> list[int]:
        return [ask(port, "INFO")["keyspace_hits"] for port in ports]

    values, counts = [], dict.fromkeys(ports, 0)
    for first, last, leader, *_ in ask(ports[0], "CLUSTER", "SLOTS"):
        before = hits()
        values += read([key for key in KEYS if first <= key_slot(key.encode()) <= last])
        for port, old, new in zip(ports, before, hits(), strict=True):
            counts[port] += new - old if port != leader[1] else 0
    return values, counts


def check(step: str, ports: list[int], readers: dict[str, Reader]) -> None:
    def write() -> bool:
        with suppress(redis.exceptions.RedisClusterException), connect(ports) as client:
            return all(client.set(key, step) for key in KEYS)
        return False

    def reads_followers(read: Reader) -> bool:
        with suppress(glide.GlideError, redis.exceptions.RedisClusterException):
            values, counts = follower_reads(ports, read)
            assert None not in values, "a node without a copy has answered"
            share = sum(counts.values()) / len(KEYS)
            return values == [step.encode()] * len(KEYS) and share > 0.3
        return False

    wait_for(f"writes after {step}", write)
    for name, read in readers.items():
        wait_for(f"{name} after {step}", lambda read=read: reads_followers(read))
    print(f"{', '.join(readers)} read at followers after {step}")


def holders(port: int) -> list[int]:
    """The client ports of the leader and the followers of shard 1."""

    def complete() -> list[int]:
        (found,) = (it for it in ask(port, "CLUSTER", "SLOTS") if it[0] <= 4096 <= it[1])
        ports = [found[2][1], *(replica[1] - 1 for replica in found[3:])]
        return ports if len(set(ports)) == 3 else []

    return wait_for("three holders", complete)


def is_placed(port: int) -> bool:
    shards = ask(port, "NODES", "SHARDS")
    return len(re.findall(r" voters=\d,\d,\d ", shards)) == 3 and "to_voters" not in shards


def check_port(ports: list[int]) -> None:
    """What a replica port answers and redirects. The tag is in shard 1."""
    writer = connect(ports)
    wait_for("a large set", lambda: writer.sadd("{c}set", *range(200_000)) >= 0)
    leader, follower, other = holders(ports[0])
    outsider = next(port for port in ports if port not in (leader, follower, other))

    def reply(port: int, *commands: str) -> object:
        with redis.Redis("127.0.0.1", port, single_connection_client=True) as client:
            try:
                return [client.execute_command(*it.split()) for it in commands][-1]
            except redis.exceptions.MovedError as error:
                return error.port

    wait_for("its copy", lambda: reply(follower + 1, "READONLY", "SCARD {c}set") == 200_000)
    assert len(reply(follower + 1, "READONLY", "SMEMBERS {c}set")) == 200_000
    with ThreadPoolExecutor() as pool:
        copied = pool.submit(wait_for, "a union", lambda: writer.sunionstore("{c}2", "{c}set"))
        # The follower applies it on another thread. Reads must wait, and not get MOVED.
        for _ in range(100_000):
            if found := reply(follower + 1, "READONLY", "EXISTS {c}2"):
                break
        assert found == 1 and copied.result()
    for _ in range(6):
        assert reply(follower + 1, "READONLY", "MULTI", "SCARD {c}2", "EXEC") == [200_000]
        long = "EVAL_RO return(#redis.call('smembers',KEYS[1])) 1 {c}2"
        assert reply(follower + 1, "READONLY", long) == 200_000
    with ExitStack() as stack:
        blocked = block_readers(stack, [follower])
        writer.xadd("{c}stream", {"first": "entry"})
        assert all(reader.readline() == b"*1\r\n" for reader in blocked[follower])
    assert reply(follower + 1, "READONLY", f"EVAL {GET} 1 c") == leader
    assert reply(follower + 1, "INFO")["role"] == "slave"
    assert reply(follower + 1, "GET c") in ports
    for port, command in [(follower, "GET c"), (outsider + 1, "GET c"), (leader + 1, "DEL c")]:
        assert reply(port, "READONLY", command) in ports


def block_readers(stack: ExitStack, followers: list[int]) -> dict[int, list[BinaryIO]]:
    """Blocks clients at each replica port; enough of them to be on several cores."""

    def block(port: int) -> BinaryIO:
        client = stack.enter_context(socket.create_connection(("127.0.0.1", port + 1), 60))
        client.sendall(b"READONLY\r\nXREAD BLOCK 0 STREAMS {c}stream $\r\n")
        replies = stack.enter_context(client.makefile("rb"))
        assert replies.readline() == b"+OK\r\n"
        return replies

    blocked = {port: [block(port) for _ in range(6)] for port in followers}
    wait_for("readers", lambda: all(ask(it, "INFO")["blocked_clients"] == 6 for it in followers))
    return blocked


def run(stack: ExitStack) -> None:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    free = free_ports(10)
    ports, nodes = free[:5], []
    for node, port in enumerate(ports, 1):
        flags = f"--cluster-enabled yes --shards 4 --zone zone{node} --election-timeout-ms 2000"
        words = [sys.argv[1], *flags.split(), "--cluster-replica-port-offset", "1"]
        words += node_flags(node, port, free[5:])
        nodes.append(start(stack, words, cwd=directory, stderr=subprocess.DEVNULL))
    leader_among(ports, 4)
    wait_for("writes", lambda: all(map(connect(ports).set, KEYS, KEYS)))
    for port in ports:
        with redis.Redis("127.0.0.1", port, single_connection_client=True) as client:
            client.readonly()
            wait_for("XREAD", lambda client=client: not client.xread({"stream": 0}, block=1))
    wait_for("spreading", lambda: ask(ports[0], "NODES", "SPREAD", "3"))
    wait_for("placement", lambda: is_placed(ports[0]))
    wait_for("balance off", lambda: ask(ports[0], "NODES", "BALANCE", "OFF"))
    wait_for("rest", lambda: all(map(is_placed, ports)))
    check_port(ports)
    readers = readers_of(stack, ports)
    check("spreading", ports, readers)

    old = holders(ports[0])
    misses = ask(old[1], "INFO")["keyspace_misses"]
    readers["GLIDE"](["c"] * 10)
    assert ask(old[1], "INFO")["keyspace_misses"] == misses + 10, "GLIDE has left its zone"
    blocked = block_readers(stack, old[1:])
    source, target = old[1], next(port for port in ports if port not in old)
    move = [str(ports.index(port) + 1) for port in (source, target)]
    wait_for("an order", lambda: ask(ports[0], "NODES", "MOVE", "1", *move))
    wait_for("a move", lambda: is_placed(ports[0]) and source not in holders(ports[0]))
    check("moving", ports, readers)
    assert all(reader.readline().startswith(b"-MOVED") for reader in blocked[source])

    nodes[ports.index(old[0])].kill()
    check("killing", [port for port in ports if port != old[0]], readers)
    rest = [port for port in ports if port != old[0]]
    wait_for("an entry", lambda: connect(rest).xadd("{c}stream", {"after": "failover"}))
    assert all(reader.readline() == b"*1\r\n" for reader in blocked[old[2]])


if __name__ == "__main__":
    with ExitStack() as exits:
        run(exits)
