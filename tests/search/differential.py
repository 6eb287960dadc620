#!/usr/bin/env python3
"""Compares Quoring's search with that of a Redis that has the query engine and JSON.

Both servers are emptied. It needs redis-py. A seed is one index with its documents and cases.
Requests that Redis refuses are skipped, and those that Quoring refuses by name are counted.
So are the wrong answers of Redis that faults.py recognizes. Any other difference is a failure.
"""

import argparse
import shlex
import sys
from collections import Counter
from functools import partial
from typing import Any

import redis
from cases import Case, Generator
from extras import Extras
from faults import Ask, restatements

CASES_PER_SEED = 200
EXTRAS_PER_SEED = 50
UNEXPLAINED = "unexplained"


def call(server: redis.Connection, command: list[str]) -> Any:
    server.send_command(*command)
    try:
        return server.read_response()
    except redis.ResponseError as error:
        return error


def properties(row: Any) -> list[tuple[str, Any]]:
    """Lists are sets. A null and a missing property are alike."""
    pairs = row.items() if isinstance(row, dict) else zip(row[::2], row[1::2], strict=True)
    present = ((name, value) for name, value in pairs if value is not None)
    return sorted((name, sorted(it) if isinstance(it, list) else it) for name, it in present)


def corrections(reply: Any) -> list[tuple[str, str, float]]:
    """Redis also suggests its stems and groups of synonyms, which begin with `+` and `~`."""
    if isinstance(reply, dict):
        terms = reply["results"].items()
        found = [(term, *pair) for term, maps in terms for it in maps for pair in it.items()]
    else:
        found = [(term, word, float(score)) for _, term, pairs in reply for score, word in pairs]
    return sorted(it for it in found if it[1][0] not in "+~")


def normalized(case: Case, reply: Any) -> Any:
    """The count is left out for FT.AGGREGATE, where Redis gives it no fixed meaning."""
    if case.command[0] == "FT.SPELLCHECK":
        return corrections(reply)
    if case.command[0] == "FT.SUGGET":
        if "WITHSCORES" in case.command:
            return reply[0::3], list(map(float, reply[1::3])), reply[2::3]
        return sorted(reply) if "FUZZY" in case.command else reply
    is_search = case.command[0] == "FT.SEARCH"
    if isinstance(reply, dict):
        total = reply["total_results"]
        rows = [(it.get("id"), it.get("extra_attributes", {})) for it in reply["results"]]
    elif not is_search:
        total, rows = reply[0], [(None, row) for row in reply[1:]]
    elif "NOCONTENT" in case.command:
        total, rows = reply[0], [(key, []) for key in reply[1:]]
    else:
        total, rows = reply[0], list(zip(reply[1::2], reply[2::2], strict=True))
    shown = [repr((key, properties(row))) for key, row in rows]
    return total if is_search else None, shown if case.is_ordered else sorted(shown)


def has_failed(reply: Any) -> bool:
    """Redis may put an error among the rows."""
    if isinstance(reply, dict):
        return bool(reply.get("warning"))
    return isinstance(reply, Exception) or any(isinstance(it, Exception) for it in reply)


def verdict(case: Case, expected: Any, found: Any, ask_old_redis: Ask | None) -> str:
    if has_failed(expected):
        return "refused by Redis"
    if isinstance(found, Exception):
        return "refused by name" if str(found).endswith("is not supported") else UNEXPLAINED
    if normalized(case, expected) == normalized(case, found):
        return "equal"
    if ask_old_redis:
        for fault, command in restatements(case.command, ask_old_redis):
            reply = ask_old_redis(command)
            if not has_failed(reply) and normalized(case, reply) == normalized(case, found):
                return f"wrong in Redis ({fault})"
    return UNEXPLAINED


def connect(address: str, protocol: int) -> redis.Connection:
    host, port = address.rsplit(":", 1)
    return redis.Connection(host, int(port), protocol=protocol, decode_responses=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("redis", help="HOST:PORT")
    parser.add_argument("quoring", help="HOST:PORT")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--show", type=int, default=5, help="print this many of the shortest")
    options = parser.parse_args()
    modules = call(connect(options.redis, 3), ["MODULE", "LIST"])
    is_before_8 = next(it["ver"] for it in modules if it["name"] == "search") < 80_000
    counts, differences = Counter({UNEXPLAINED: 0}), []
    for seed in range(options.seed, options.seed + options.seeds):
        generator, extras = Generator(seed, is_before_8), Extras(seed)
        servers = [connect(it, 2 + seed % 2) for it in (options.redis, options.quoring)]
        setup = generator.setup()
        # Redis may count a document twice that is written while it scans for a new index.
        for command in [["FLUSHALL"], setup[0], *extras.setup(), *setup[1:]]:
            for server in servers:
                if isinstance(reply := call(server, command), Exception):
                    sys.exit(f"{shlex.join(command)}: {reply}")
        ask_old_redis = partial(call, servers[0]) if is_before_8 else None
        cases = [generator.case() for _ in range(CASES_PER_SEED)]
        for case in cases + [extras.case() for _ in range(EXTRAS_PER_SEED)]:
            replies = [call(server, case.command) for server in servers]
            counts[kind := verdict(case, replies[0], replies[1], ask_old_redis)] += 1
            if kind == UNEXPLAINED:
                differences.append((seed, setup[0], case.command, *replies))
    differences.sort(key=lambda it: len(" ".join(it[2])))
    for seed, create, command, expected, found in differences[: options.show]:
        print(f"seed {seed}: {shlex.join(create)}\n{shlex.join(command)}")
        print(f"  Redis:   {expected}\n  Quoring: {found}")
    print(", ".join(f"{count:,} {kind}" for kind, count in counts.most_common()))
    return int(bool(differences))


if __name__ == "__main__":
    sys.exit(main())
