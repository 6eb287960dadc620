#!/usr/bin/env python3
"""Features that no other benchmark times, as ratios to the best peer. Above 1, Quoring is ahead.

    wide.py [--quoring PATH] [--only REGEX] [--rounds 3] [--also "--cores-max 8"] [--list]

The figure is the server's CPU time for an operation, as the median of alternating rounds. `wall`
is the same ratio for elapsed time. This client is slow, so `wall` shows only waits in the server.
Quoring has its default settings, except `polling no`, because polling counts waiting as CPU time.
The peers have `appendfsync always` and no rewrites. Memory cells compare the growth of the
resident set of new servers without persistence. A shape such as 20x16 means 20 connections with
pipelines of 16 operations. Requests go to 127.0.0.1 only, and are bounded in number.

To profile a cell, run `perf record -g -- wide.py --only CELL --peers '' --also '' --rounds 20`.
"""

import argparse
import hashlib
import json
import random
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import cache

from servers import peer_path
from wide_rig import (
    OWN,
    RECONNECT,
    Cell,
    Client,
    Command,
    Commands,
    Figures,
    Server,
    Step,
    Steps,
    encode,
    idle,
    measure,
    row,
    start_servers,
)

FIRST_PORT = 28800
KEYS = 50_000

rng = random.Random(7)


# Clients and data.


def replay(steps: Iterable[Step]) -> Steps:
    for step in steps:  # noqa: UP028 (a list cannot take the replies that `yield from` passes on)
        yield step


def loop(
    shape: str, operations: int, operation: Commands, greeting: Sequence[Command] = ()
) -> Callable[[], list[Client]]:
    """Clients that repeat an operation. All servers and rounds get the same bytes."""
    connections, depth = map(int, shape.split("x"))
    assert operations % (connections * depth) == 0, f"{operations} operations do not fit {shape}"

    @cache
    def steps(_client: int) -> list[Step]:
        pipelines = range(operations // connections // depth)
        return [encode(*(it for _ in range(depth) for it in operation())) for _ in pipelines]

    return lambda: [Client(replay(steps(it)), greeting) for it in range(connections)]


def plain(
    name: str, shape: str, operations: int, operation: Commands, data: Commands = tuple
) -> Cell:
    return Cell(f"{name} {shape}", operations, loop(shape, operations, operation), data)


def key(prefix: str = "key", count: int = KEYS) -> str:
    return f"{prefix}:{rng.randrange(count)}"


def text(length: int) -> str:
    return rng.randbytes(length // 2).hex()


def strings(count: int = KEYS, length: int = 64) -> Commands:
    return lambda: (("SET", f"key:{it}", text(length)) for it in range(count))


def collections(command: str, count: int, size: int, item: Callable[[int], Command]) -> Commands:
    """The keys c:0, c:1 and so on. Each shares half of its items with the one before."""

    def commands() -> Iterator[Command]:
        for number in range(count):
            for start in range(0, size, 1000):
                items = range(start, min(size, start + 1000))
                words = [word for it in items for word in item(it + number * size // 2)]
                yield (command, f"c:{number}", *words)

    return commands


def hashes(count: int, size: int) -> Commands:
    return collections("HSET", count, size, lambda it: (f"field:{it}", text(20)))


def sets(count: int, size: int) -> Commands:
    return collections("SADD", count, size, lambda it: (f"member:{it}",))


def lists(count: int, size: int) -> Commands:
    return collections("RPUSH", count, size, lambda it: (it * 7919 % 100_003,))


def sorted_sets(count: int, size: int) -> Commands:
    return collections("ZADD", count, size, lambda it: (rng.randrange(10**6), f"member:{it}"))


def places(size: int) -> Commands:
    return collections("GEOADD", 1, size, lambda it: (*place(), f"place:{it}"))


def place() -> tuple[str, str]:
    return f"{rng.uniform(13, 14):.5f}", f"{rng.uniform(52, 53):.5f}"


def listeners(
    name: str, count: int, subscription: Command, messages: int, senders: Callable[[], list[Client]]
) -> Cell:
    """An operation is one message, with its delivery to all subscribers."""
    greeting = [(subscription[0], name) for name in subscription[1:]]

    def clients() -> list[Client]:
        return [Client(replay([(b"", messages)]), greeting) for _ in range(count)] + senders()

    return Cell(name, messages, clients)


def workers(name: str, jobs: int, *groups: Callable[[], list[Client]]) -> Cell:
    return Cell(name, jobs, lambda: [client for group in groups for client in group()])


def group_consumers(count: int, entries: int, batch: int) -> Callable[[], list[Client]]:
    def steps(name: str) -> Steps:
        left = entries // count
        while left:
            read = ("XREADGROUP", "GROUP", "g", name, "COUNT", min(batch, left), "BLOCK", 0)
            reply = yield encode((*read, "STREAMS", "events", ">"))
            ids = re.findall(rb"\n(\d+-\d+)\r", b"".join(reply))
            left -= len(ids)
            yield encode(("XACK", "events", "g", *ids))

    return lambda: [Client(steps(f"consumer{it}")) for it in range(count)]


def scan(name: str, passes: int, command: Command, options: Command, data: Commands) -> Cell:
    """An operation is a whole iteration."""

    def steps() -> Steps:
        for _ in range(passes):
            cursor = b""
            while cursor != b"0":
                reply = yield encode((*command, cursor or 0, *options))
                cursor = b"".join(reply).split(b"\r\n", 3)[2]

    return Cell(name, passes, lambda: [Client(steps())], data)


def dialogue(
    name: str, connections: int, operations: int, operation: Callable[[int], list[Step]]
) -> Cell:
    """Each operation of a client takes several round trips."""

    @cache
    def steps(client: int) -> list[Step]:
        return [step for _ in range(operations // connections) for step in operation(client)]

    return Cell(name, operations, lambda: [Client(replay(steps(it))) for it in range(connections)])


def having(cell: Cell, data: Commands = tuple, **settings: tuple[str, str]) -> Cell:
    cell.data = cell.data if data is tuple else data
    cell.settings = {name.replace("_", "-"): values for name, values in settings.items()}
    return cell


def over_tls(cell: Cell) -> Cell:
    cell.is_tls = True
    return cell


def until_expired(cell: Cell) -> Cell:
    cell.awaits_expiry = True
    return cell


# Scripts.


def sha(source: str) -> str:
    return hashlib.sha1(source.encode()).hexdigest()


def loading(*sources: str, data: Commands = tuple) -> Commands:
    return lambda: [*(("SCRIPT", "LOAD", it) for it in sources), *data()]


def script(
    name: str,
    shape: str,
    operations: int,
    source: str,
    words: Callable[[], Command],
    data: Commands = tuple,
) -> Cell:
    call = ("EVALSHA", sha(source))
    return plain(name, shape, operations, lambda: [(*call, *words())], loading(source, data=data))


def msgpack(value: object) -> bytes:
    """Short strings, maps and arrays, and unsigned integers."""
    if isinstance(value, dict):
        pairs = b"".join(msgpack(name) + msgpack(it) for name, it in value.items())
        return bytes([0x80 + len(value)]) + pairs
    if isinstance(value, list):
        return bytes([0x90 + len(value)]) + b"".join(map(msgpack, value))
    if isinstance(value, int):
        return b"\xce" + value.to_bytes(4, "big")
    return bytes([0xA0 + len(str(value))]) + str(value).encode()


def document(items: int) -> str:
    rows = [{"id": it, "sku": text(12), "price": it + 0.25, "gift": False} for it in range(items)]
    return json.dumps({"version": 1, "user": text(16), "items": rows})


LIMITER = """
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return {tonumber(ARGV[1]) - count, redis.call('PTTL', KEYS[1])}
"""
EDIT_JSON = """
local order = cjson.decode(redis.call('GET', KEYS[1]))
order.version = order.version + 1
redis.call('SET', KEYS[1], cjson.encode(order))
return order.version
"""
MANY_CALLS = """
local sum = 0
for i = 0, 99 do sum = sum + #redis.call('HGET', KEYS[1], 'field:' .. i) end
return sum
"""
ADD_JOB = """
local head, options = cmsgpack.unpack(ARGV[1]), cmsgpack.unpack(ARGV[3])
local id = redis.call('INCR', KEYS[2])
local job = head[1] .. id
if redis.call('EXISTS', job) == 1 then return id end
redis.call('HSET', job, 'name', head[2], 'data', ARGV[2], 'opts', cjson.encode(options),
  'timestamp', head[3], 'delay', options.delay or 0)
redis.call('XADD', KEYS[3], 'MAXLEN', '~', 1000, '*', 'event', 'added', 'jobId', id)
if redis.call('HEXISTS', KEYS[4], 'paused') == 0 then redis.call('LPUSH', KEYS[1], id) end
return id
"""
TAKE_JOB = """
local options = cmsgpack.unpack(ARGV[2])
local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[2])
local job = ARGV[1] .. id
redis.call('SET', job .. ':lock', options.token, 'PX', options.lockDuration)
redis.call('HINCRBY', job, 'attempts', 1)
redis.call('XADD', KEYS[3], 'MAXLEN', '~', 1000, '*', 'event', 'active', 'jobId', id)
return {id, redis.call('HGETALL', job)}
"""
FINISH_JOB = """
local id = redis.call('RPOP', KEYS[1])
local job = ARGV[1] .. id
local options = cjson.decode(redis.call('HGET', job, 'opts'))
redis.call('DEL', job, job .. ':lock')
redis.call('XADD', KEYS[2], 'MAXLEN', '~', 1000, '*', 'event', 'completed', 'jobId', id)
return options.attempts
"""


def job_commands(queue: str, data: str) -> list[Command]:
    """As in BullMQ, the scripts declare the keys of a queue, and build those of the job."""
    names = ("wait", "active", "id", "events", "meta")
    wait, active, ids, events, meta = (queue + it for it in names)
    head = msgpack([queue, "send-mail", 1_800_000_000])
    options = msgpack({"attempts": 3, "backoff": {"type": "exponential", "delay": 1000}})
    lock = msgpack({"token": text(24), "lockDuration": 30_000})
    return [
        ("EVALSHA", sha(ADD_JOB), 4, wait, ids, events, meta, head, data, options),
        ("EVALSHA", sha(TAKE_JOB), 3, wait, active, events, queue, lock),
        ("EVALSHA", sha(FINISH_JOB), 2, active, events, queue),
    ]


JOB_SCRIPTS = loading(ADD_JOB, TAKE_JOB, FINISH_JOB)

# The cells.


def script_cells() -> Iterator[Cell]:
    for shape, count in (("20x16", 16_000), ("20x1", 3_000)):
        yield script("script: limiter", shape, count, LIMITER, lambda: (1, key(), 100, 60_000))
    yield script(
        "script: cjson, 1 KB",
        "20x1",
        2_000,
        EDIT_JSON,
        lambda: (1, key(count=500)),
        lambda: (("SET", f"key:{it}", document(15)) for it in range(500)),
    )
    yield script(
        "script: 100 calls", "4x1", 1_000, MANY_CALLS, lambda: (1, "c:0"), hashes(1, 1_000)
    )
    yield plain(
        "script: EVAL with source",
        "20x16",
        12_800,
        lambda: [("EVAL", LIMITER, 1, key(), 100, 60_000)],
    )
    jobs = dialogue(
        "script: job queue 20x1",
        20,
        1_000,
        lambda _: [encode(it) for it in job_commands(key("queue", 4) + ":", document(2))],
    )
    yield having(jobs, JOB_SCRIPTS)
    yield plain(
        "script: job queue", "1x16", 1_600, lambda: job_commands("queue:", document(2)), JOB_SCRIPTS
    )


def transaction_cells() -> Iterator[Cell]:
    def optimistic(client: int) -> list[Step]:
        name = key(f"account{client}", 100)
        update = encode(["MULTI"], ("SET", name, text(64)), ["EXEC"])
        return [encode(("WATCH", name)), encode(("GET", name)), update]

    def transfer() -> list[Command]:
        return [["MULTI"], ("DECRBY", key(), 5), ("INCRBY", key(), 5), ["EXEC"]]

    def window() -> list[Command]:
        name, now = key(count=1_000), rng.randrange(10**6)
        trim, add = ("ZREMRANGEBYSCORE", name, 0, now - 10**5), ("ZADD", name, now, now)
        return [["MULTI"], trim, add, ("ZCARD", name), ("EXPIRE", name, 600), ["EXEC"]]

    yield dialogue("multi: WATCH, GET, SET 20x1", 20, 1_500, optimistic)
    yield plain("multi: two keys", "20x1", 3_000, transfer)
    yield plain("multi: sliding window", "20x8", 8_000, window)


def collection_cells() -> Iterator[Cell]:
    def pair() -> tuple[str, str]:
        first = rng.randrange(19)
        return f"c:{first}", f"c:{first + 1}"

    def page() -> list[Command]:
        first = rng.randrange(40_000)
        return [("ZRANGE", "c:0", first, first + 99, "WITHSCORES")]

    def near() -> list[Command]:
        circle = ("FROMLONLAT", *place(), "BYRADIUS", 3, "km")
        return [("GEOSEARCH", "c:0", *circle, "ASC", "COUNT", 20, "WITHDIST")]

    def whole(command: str, count: int, *words: object) -> Commands:
        return lambda: [(command, key("c", count), *words)]

    def store(command: str, *words: object) -> Commands:
        return lambda: [(command, key("out", 20), *words, *pair())]

    yield plain("read: ZRANGE 100", "8x4", 3_200, page, sorted_sets(1, 50_000))
    yield plain("read: ZRANGE 20,000", "1x1", 30, whole("ZRANGE", 1, 0, -1), sorted_sets(1, 20_000))
    yield plain("read: HGETALL 20", "20x16", 12_800, whole("HGETALL", 2_000), hashes(2_000, 20))
    yield plain("read: HGETALL 1,000", "4x1", 600, whole("HGETALL", 20), hashes(20, 1_000))
    yield plain("read: LRANGE 300", "8x4", 3_200, whole("LRANGE", 50, 0, -1), lists(50, 300))
    yield plain("read: SINTER 1,000", "4x1", 600, lambda: [("SINTER", *pair())], sets(20, 1_000))
    yield plain("read: SORT 1,000", "4x1", 300, whole("SORT", 20), lists(20, 1_000))
    yield plain("read: GEOSEARCH", "8x1", 800, near, places(50_000))
    yield plain(
        "store: ZUNIONSTORE 1,000", "4x1", 160, store("ZUNIONSTORE", 2), sorted_sets(20, 1_000)
    )
    yield plain("store: SINTERSTORE 1,000", "4x1", 300, store("SINTERSTORE"), sets(20, 1_000))
    yield scan("scan: SCAN 50,000", 3, ["SCAN"], ("COUNT", 100), strings())
    yield scan("scan: SCAN MATCH", 5, ["SCAN"], ("MATCH", "key:12*", "COUNT", 1_000), strings())
    yield plain("scan: KEYS 50,000", "1x1", 20, lambda: [("KEYS", "key:12*")], strings())


def other_command_cells() -> Iterator[Cell]:
    """Less common commands, on small and large values."""

    def on(command: str, count: int, *words: object) -> Commands:
        return lambda: [(command, key("c", count), *words)]

    def combine(command: str, *head: object) -> Commands:
        return lambda: [(command, *head, "c:0", "c:1", "c:2")]

    def entries() -> Iterator[Command]:
        return (("XADD", "c:0", "*", "user", it, "body", text(40)) for it in range(2_000))

    def texts() -> Iterator[Command]:
        return (("SET", f"c:{it}", text(400)) for it in range(3))

    def counters() -> Iterator[Command]:
        return (("PFADD", f"c:{it % 3}", *(text(10) for _ in range(1_000))) for it in range(60))

    fractions = collections("ZADD", 3, 1_000, lambda it: (rng.random(), f"member:{it}"))
    integers = collections("SADD", 3, 400, lambda it: (it * 7,))
    large_sets, large_sorted, large_hashes = sets(3, 3_000), sorted_sets(3, 3_000), hashes(3, 3_000)
    for name, operation, data in (
        ("SUNION", combine("SUNION"), large_sets),
        ("SDIFF", combine("SDIFF"), large_sets),
        ("SMEMBERS", on("SMEMBERS", 3), large_sets),
        ("SRANDMEMBER 500", on("SRANDMEMBER", 3, 500), large_sets),
        ("SORT ALPHA", on("SORT", 3, "ALPHA"), large_sets),
        ("ZINTER", combine("ZINTER", 3), large_sorted),
        ("ZDIFF", combine("ZDIFF", 3), large_sorted),
        ("ZRANDMEMBER 500", on("ZRANDMEMBER", 3, 500), large_sorted),
        ("ZRANGESTORE", lambda: [("ZRANGESTORE", "out", "c:0", 0, -1)], large_sorted),
        ("HRANDFIELD 500", on("HRANDFIELD", 3, 500), large_hashes),
        ("HSCAN", on("HSCAN", 3, 0, "COUNT", 1_000), large_hashes),
        ("COPY of a hash", on("COPY", 3, "out", "REPLACE"), large_hashes),
        ("COPY of a list", on("COPY", 3, "out", "REPLACE"), lists(3, 3_000)),
        ("SORT STORE", on("SORT", 3, "STORE", "out"), lists(3, 3_000)),
        ("ZRANGE of fractions", on("ZRANGE", 3, 0, -1, "WITHSCORES"), fractions),
        ("SINTER of integers", lambda: [("SINTER", "c:0", "c:1")], integers),
        ("PFCOUNT of three", combine("PFCOUNT"), counters),
        ("LPOS", on("LPOS", 3, "absent"), lists(3, 30_000)),
        ("XRANGE", on("XRANGE", 1, "-", "+"), entries),
        ("LCS", lambda: [("LCS", "c:0", "c:1")], texts),
    ):
        yield plain(f"large: {name}", "2x1", 100, operation, data)
    fields = [f"field:{it}" for it in range(5)]
    for name, operation, data in (
        ("MGET 10", lambda: [("MGET", *(key() for _ in range(10)))], strings()),
        ("MSET 5", lambda: [("MSET", *(it for _ in range(5) for it in (key(), text(16))))], tuple),
        ("INCRBYFLOAT", on("INCRBYFLOAT", 1_000, 1.25), tuple),
        ("HINCRBYFLOAT", on("HINCRBYFLOAT", 1_000, "sum", 0.1), tuple),
        ("APPEND", on("APPEND", 1_000, "a line of a log"), tuple),
        ("BITFIELD", on("BITFIELD", 1_000, "INCRBY", "u8", "#9", 1), tuple),
        ("PFADD", lambda: [("PFADD", key("c", 100), text(12))], tuple),
        ("HMGET", on("HMGET", 3, *fields), hashes(3, 100)),
        ("HEXPIRE", on("HEXPIRE", 3, 900, "FIELDS", 5, *fields), hashes(3, 100)),
        ("SMISMEMBER", on("SMISMEMBER", 3, "member:60", "member:7"), sets(3, 100)),
        ("ZINCRBY", on("ZINCRBY", 1, 1.5, "member:60"), sorted_sets(1, 100)),
        ("ZRANK", on("ZRANK", 1, "member:60"), sorted_sets(1, 100)),
        ("ZCOUNT", on("ZCOUNT", 3, 200_000, 800_000), sorted_sets(3, 100)),
        ("LMOVE", lambda: [("LMOVE", "c:0", "c:0", "LEFT", "RIGHT")], lists(1, 100)),
        ("GEOPOS", on("GEOPOS", 1, "place:5", "place:6"), places(1_000)),
    ):
        yield plain(f"small: {name}", "20x16", 9_600, operation, data)


def value_cells() -> Iterator[Cell]:
    def setting(length: int, count: int, *options: object) -> Commands:
        return lambda: [("SET", key(count=count), text(length), *options)]

    def getting(count: int) -> Commands:
        return lambda: [("GET", key(count=count))]

    yield until_expired(plain("churn: expiry", "20x16", 32_000, setting(64, 10**9, "PX", 50)))
    yield having(
        plain("churn: eviction, 1 KB", "20x16", 25_600, setting(1_000, 10**9)),
        maxmemory=("20mb", "0"),
        maxmemory_policy=("allkeys-lru", "noeviction"),
    )
    yield plain("value: bulk load", "1x1000", 50_000, setting(64, 10**6))
    yield plain("value: SET 4 KB", "20x4", 4_000, setting(4_096, 2_000))
    yield plain("value: GET 4 KB", "20x4", 12_000, getting(2_000), strings(2_000, 4_096))
    yield plain("value: SET 1 MB", "2x1", 30, setting(1 << 20, 10))
    yield plain("value: GET 1 MB", "2x1", 100, getting(10), strings(10, 1 << 20))
    yield over_tls(plain("tls: GET", "20x16", 32_000, getting(KEYS), strings()))
    yield over_tls(plain("tls: GET 100 KB", "4x1", 600, getting(50), strings(50, 100_000)))


def connection_cells() -> Iterator[Cell]:
    def visit(_client: int) -> list[Step]:
        return [RECONNECT, encode(("AUTH", "app", "example")), encode(("GET", key(count=1_000)))]

    def user() -> list[Command]:
        return [("ACL", "SETUSER", "app", "on", ">example", "~*", "+@all"), *strings(1_000)()]

    yield having(dialogue("connect: AUTH, GET, close", 8, 1_000, visit), user)
    yield having(over_tls(dialogue("connect: the same with TLS", 2, 100, visit)), user)
    tracking: list[Command] = [("HELLO", 3), ("CLIENT", "TRACKING", "ON")]
    readers = loop("10x16", 16_000, lambda: [("GET", key(count=5_000))], tracking)
    writers = loop("2x16", 1_600, lambda: [("SET", key(count=5_000), text(64))])
    yield having(workers("tracking: GET, a tenth SET", 17_600, readers, writers), strings(5_000))


def message_cells() -> Iterator[Cell]:
    def publish() -> list[Command]:
        return [("PUBLISH", "news", text(100))]

    def announce() -> list[Command]:
        return [("SET", key(), text(64)), *publish()]

    news = ("SUBSCRIBE", "news")
    yield listeners("pubsub: 1 subscriber 4x16", 1, news, 32_000, loop("4x16", 32_000, publish))
    yield listeners("pubsub: 100 subscribers 1x1", 100, news, 200, loop("1x1", 200, publish))
    yield listeners("pubsub: 100 subscribers 4x16", 100, news, 2_560, loop("4x16", 2_560, publish))
    yield listeners("pubsub: SET, PUBLISH 4x16", 2, news, 1_280, loop("4x16", 1_280, announce))
    rooms = ("PSUBSCRIBE", "new?", *(f"room:{it}:*" for it in range(1_000)))
    yield listeners("pubsub: 1,000 patterns 4x16", 1, rooms, 6_400, loop("4x16", 6_400, publish))
    writers = loop("20x16", 16_000, lambda: [("SET", key(), text(64))])
    events = listeners(
        "pubsub: key events 20x16", 1, ("PSUBSCRIBE", "__keyevent@*"), 16_000, writers
    )
    yield having(events, notify_keyspace_events=("EA", ""))


def queue_cells() -> Iterator[Cell]:
    """These come last, since some pipelines take another route once a client has blocked."""

    def enqueue() -> list[Command]:
        return [["MULTI"], ("SADD", "queues", "low"), ("LPUSH", "queue:low", text(300)), ["EXEC"]]

    def pushes(shape: str, count: int) -> Callable[[], list[Client]]:
        return loop(shape, count, lambda: [("LPUSH", "jobs", text(300))])

    poppers = loop("20x1", 2_000, lambda: [("BRPOP", "jobs", 0)])
    yield workers("queue: LPUSH 4x1, BRPOP 20x1", 2_000, poppers, pushes("4x1", 2_000))
    queues = ("BRPOP", "queue:critical", "queue:default", "queue:low", 0)
    poppers = loop("20x1", 2_000, lambda: [queues])
    yield workers("queue: as Sidekiq, three lists", 2_000, poppers, loop("4x1", 2_000, enqueue))
    producers = loop("4x16", 6_400, lambda: [("XADD", "events", "*", "body", text(100))])
    yield having(
        workers("queue: consumer group of 8", 6_400, group_consumers(8, 6_400, 10), producers),
        lambda: [("XGROUP", "CREATE", "events", "g", "$", "MKSTREAM")],
    )


def all_cells() -> Iterator[Cell]:
    for family in (script_cells, transaction_cells, collection_cells, other_command_cells):
        yield from family()
    for family in (value_cells, connection_cells, message_cells, queue_cells):
        yield from family()


# Each has a number of entries, and the commands that store them.
MEMORY: dict[str, tuple[int, Commands]] = {
    "memory: counter with a TTL": (
        300_000,
        lambda: (("SET", f"key:{it}", it, "EX", 900) for it in range(300_000)),
    ),
    "memory: string of 1 KB": (50_000, strings(50_000, 1_000)),
    "memory: hash of 20": (50_000, hashes(50_000, 20)),
    "memory: field of a large hash": (500_000, hashes(1, 500_000)),
    "memory: set of 20": (50_000, sets(50_000, 20)),
    "memory: sorted set of 20": (50_000, sorted_sets(50_000, 20)),
    "memory: list of 10": (100_000, lists(100_000, 10)),
    "memory: stream entry": (
        200_000,
        lambda: (("XADD", "s", "*", "user", it, "body", text(100)) for it in range(200_000)),
    ),
}


def growth(server: Server, entries: int, commands: list[Command]) -> Figures:
    server.run(("EXISTS", text(1_000)) for _ in range(20_000))  # This fills the network buffers.
    before = server.resident_bytes()
    server.run(commands)
    return Figures((server.resident_bytes() - before) / entries)


def measure_all(
    programs: dict[str, list[str]], only: str, rounds: int = 3, port: int = FIRST_PORT
) -> Iterator[tuple[str, dict[str, Figures]]]:
    """The figures of each server, for the cells whose names match `only`."""
    wanted = re.compile(only).search
    cells = [cell for cell in all_cells() if wanted(cell.name)]
    if cells or wanted("idle"):
        with ExitStack() as stack:
            servers = start_servers(stack, programs, port)
            if wanted("idle"):
                yield "idle: one second", idle(servers)
            while cells:
                cell = cells.pop(0)
                yield cell.name, measure(cell, servers, rounds)
    for name in filter(wanted, MEMORY):
        entries, commands = MEMORY[name][0], list(MEMORY[name][1]())
        with ExitStack() as stack:
            servers = start_servers(stack, programs, port, is_durable=False)
            yield name, {label: growth(it, entries, commands) for label, it in servers.items()}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quoring", default="target/release/quoring")
    parser.add_argument("--flags", default="", help="for the first Quoring server")
    parser.add_argument("--also", default="--cores-max 8", help="flags of a second Quoring server")
    parser.add_argument("--peers", default="valkey-9.1,redis-8.8")
    parser.add_argument("--only", default="", help="a regular expression for the cells' names")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--port", type=int, default=FIRST_PORT, help="the first of ten")
    parser.add_argument("--list", action="store_true")
    options = parser.parse_args()
    if options.list:
        names = [*(cell.name for cell in all_cells()), *MEMORY]
        return print(*filter(re.compile(options.only).search, names), sep="\n")
    programs = {OWN: [options.quoring, *options.flags.split()]}
    if options.also:
        programs[f"{OWN}-also"] = [options.quoring, *options.also.split()]
    programs |= {name: [peer_path(name)] for name in options.peers.split(",") if name}
    heading = "".join(f"{name.removeprefix(OWN + '-'):>12}" for name in programs)
    print(f"{'CPU µs an operation; bytes an entry':36}{heading}   ratio (wall)", end="")
    print("     also (wall)" if options.also else "", flush=True)
    for name, found in measure_all(programs, options.only, options.rounds, options.port):
        print(row(name, found), flush=True)


if __name__ == "__main__":
    main()
