"""Sends commands that name ten times `maxmemory` of cold values, under the manual's memory plan.

Each is answered in full or refused with OOM. The server is not killed, and evicts no key.
"""

import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO

from check import CACHE, MAXMEMORY, Node, encode, main

VALUE_BYTES = 10**6
KEYS = [f"k{number}" for number in range(10 * MAXMEMORY // VALUE_BYTES)]
NAMES = " ".join(KEYS)
EACH_KEY = f"for i=0,{len(KEYS) - 1} do"
TIMEOUT_S = 300
# On a loaded machine the script outlasts the default threshold, and other clients would get BUSY.
FLAGS = f"{CACHE} --tiering yes --busy-reply-threshold {TIMEOUT_S * 1000}"

# A string stands for its length.
Reply = int | str | None | list["Reply"]


def for_keys(template: str) -> list[list[str]]:
    return [template.format(key).split() for key in KEYS]


def in_transaction(template: str) -> list[list[str]]:
    return [["MULTI"], *for_keys(template), ["EXEC"]]


LENGTHS: Reply = [VALUE_BYTES for _ in KEYS]
# The commands, and the last one's reply.
CASES: dict[str, tuple[list[list[str]], Reply]] = {
    "MGET": ([["MGET", *KEYS]], LENGTHS),
    "BITOP": ([f"BITOP OR result {NAMES}".split()], VALUE_BYTES),
    "SORT BY": ([["SORT", "names", "BY", "*", "ALPHA", "LIMIT", "0", "0"]], []),
    "SORT GET": ([["SORT", "names", "BY", "nosort", "GET", "*"]], LENGTHS),
    "SORT GET of fields": (
        [["SORT", "names", "BY", "nosort", "GET", "*->f"]],
        [None for _ in KEYS],
    ),
    "pipeline of GET": (for_keys("GET {}"), VALUE_BYTES),
    "pipeline of SETRANGE": (for_keys("SETRANGE {} 0 y"), VALUE_BYTES),
    "transaction of GET": (in_transaction("GET {}"), LENGTHS),
    "transaction of STRLEN": (in_transaction("STRLEN {}"), LENGTHS),
    "transaction of SETRANGE": (in_transaction("SETRANGE {} 0 z"), LENGTHS),
    "script that keeps values": (
        [["EVAL", f"local t={{}} {EACH_KEY} t[i+1]=redis.call('GET','k'..i) end return #t", "0"]],
        len(KEYS),
    ),
}


def read(reader: BinaryIO) -> Reply:
    line = reader.readline().decode().rstrip()
    if not line:
        raise ConnectionError("the server closed the connection")
    kind, rest = line[0], line[1:]
    if kind in "+-":
        return line
    if kind == "*":
        return [read(reader) for _ in range(int(rest))]
    if kind == "$":
        return None if rest == "-1" else len(reader.read(int(rest) + 2)) - 2
    return int(rest)


def last_reply(node: Node, commands: list[list[str]]) -> Reply:
    with socket.create_connection(("127.0.0.1", node.port), TIMEOUT_S) as link:
        link.sendall(encode([[word.encode() for word in words] for words in commands]))
        with link.makefile("rb") as reader:
            return [read(reader) for _ in commands][-1]


def is_refusal(reply: Reply) -> bool:
    return isinstance(reply, str) and "OOM" in reply


def is_right(reply: Reply, expected: Reply) -> bool:
    """The commands of a transaction may be refused one by one."""
    if isinstance(reply, list) and isinstance(expected, list) and len(reply) == len(expected):
        return all(map(is_right, reply, expected))
    return reply == expected or is_refusal(reply)


def run_cases(node: Node) -> None:
    last_reply(node, [*for_keys(f"SETRANGE {{}} {VALUE_BYTES - 1} x"), ["SADD", "names", *KEYS]])
    for name, (commands, expected) in CASES.items():
        for clients in (1, 8):
            with ThreadPoolExecutor(clients) as pool:
                sent = [pool.submit(last_reply, node, commands) for _ in range(clients)]
            node.check()
            replies = [it.result() for it in sent]
            assert all(is_right(it, expected) for it in replies), f"{name}: {str(replies):.500}"
            refused, peak_mb = sum(map(is_refusal, replies)), node.peak_bytes() // 10**6
            print(f"{name}: {refused} of {clients} refused, peak so far {peak_mb} MB", flush=True)
    assert last_reply(node, [["EXISTS", *KEYS]]) == len(KEYS)


def run(_: ExitStack) -> None:
    Path("key").write_text("1" * 64)
    for cores in (2, 16):
        with ExitStack() as stack:
            node = Node(stack, f"cores{cores}", FLAGS, cores, role="")
            if not node.cgroup:
                sys.exit("a cgroup with a memory limit is needed: run this as root")
            print(f"{cores} cores, under a limit of {node.plan_bytes // 10**6} MB")
            node.await_success("status")
            run_cases(node)


if __name__ == "__main__":
    main(run)
