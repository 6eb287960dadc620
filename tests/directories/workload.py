"""Commands for features that Redis 7.0 lacks, with replies that follow from what was written.

Spaces separate a command's arguments, so an argument has tabs instead.
"""

import json
from collections.abc import Iterable, Iterator, Sequence

from make import YEAR_2200_MS

# Bytes are a status, and a string is a bulk string.
Reply = None | int | bytes | str | Sequence["Reply"]
Step = tuple[str, Reply]
Release = tuple[int, ...]

OK = b"OK"
# The stream of the shard with slot 0, before and after a split. Only lists cause events.
EVENTS, QUEUE = "__events__:{3560}", "{3560}:queue"
SAMPLES = 100
# A sum of squares loses the variance of values that are this large and close together.
LARGE = 10**9
DOCUMENT_ITEMS = {"json:small": 3, "json:large": 600}


def serialize(reply: Reply) -> str:
    match reply:
        case None:
            return "$-1\r\n"
        case int():
            return f":{reply}\r\n"
        case bytes():
            return f"+{reply.decode()}\r\n"
        case str():
            return f"${len(reply)}\r\n{reply}\r\n"
    return f"*{len(reply)}\r\n" + "".join(map(serialize, reply))


def words(pattern: str, numbers: Iterable[int]) -> str:
    return " ".join(pattern.format(n) for n in numbers)


def text(turn: int, n: int) -> str:
    """Long enough for a value file."""
    return f"text-{turn}-{n}," * 40


def entry(turn: int) -> Reply:
    return [f"{turn + 1}-1", ["turn", str(turn)]]


def create_0_3() -> Iterator[Step]:
    yield "XGROUP CREATE stream group 0 MKSTREAM", OK
    yield from ((f'JSON.SET {key} $ {{"turn":null,"items":[]}}', OK) for key in DOCUMENT_ITEMS)
    yield "BF.RESERVE bloom 0.000001 120", OK
    yield "FT.CREATE books PREFIX 1 book: SCHEMA title TEXT kind TAG year NUMERIC SORTABLE", OK
    vector = "VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    yield f"FT.CREATE points ON JSON PREFIX 1 point: SCHEMA $.at AS at {vector}", OK


def write_0_3(turn: int) -> Iterator[Step]:
    numbers = range(turn * 50, (turn + 1) * 50)
    yield from ((f"SET text:{turn}:{n} {text(turn, n)}", OK) for n in range(12))
    yield f"DEL text:{turn - 1}:0", int(turn > 0)
    yield f"APPEND appended {text(turn, 0)}", len(text(turn, 0)) * (turn + 1)
    yield "HSET hash " + words("field{0} value{0}", numbers), 50
    yield "SADD set " + words("member{0}", numbers), 50
    yield "ZADD zset " + words("{0} member{0}", numbers), 50
    yield f"HSET expiring field{turn} value", 1
    yield f"HPEXPIREAT expiring {YEAR_2200_MS + turn} FIELDS 1 field{turn}", [1]
    yield f"XADD stream {turn + 1}-1 turn {turn}", f"{turn + 1}-1"
    yield "XREADGROUP GROUP group consumer STREAMS stream >", [["stream", [entry(turn)]]]
    for key, count in DOCUMENT_ITEMS.items():
        items = words('{{"n":{0}}}', range(turn * count, (turn + 1) * count))
        yield f"JSON.ARRAPPEND {key} $.items {items}", [(turn + 1) * count]
        yield f"JSON.SET {key} $.turn {turn}", OK
    yield "BF.MADD bloom " + words("item{0}", numbers), [1] * 50
    yield f"HSET book:{turn} title red\tfoxes kind kind{turn % 2} year {2000 + turn}", 3
    yield f'JSON.SET point:{turn} $ {{"at":[{10 - turn},0]}}', OK
    function = f"function_name='turn',flags={{'no-writes'}},callback=function()return({turn})end"
    yield f"FUNCTION LOAD REPLACE #!lua\tname=lib\nredis.register_function{{{function}}}", "lib"
    yield f"ACL SETUSER user{turn} on >secret{turn}", OK


def read_0_3(rounds: int) -> Iterator[Step]:
    turns, numbers = range(rounds), range(rounds * 50)
    for turn in turns:
        first = text(turn, 0) if turn == rounds - 1 else None
        rest = (text(turn, n) for n in range(1, 12))
        yield "MGET " + words(f"text:{turn}:{{0}}", range(12)), [first, *rest]
    yield "GET appended", "".join(text(turn, 0) for turn in turns)
    yield "HMGET hash " + words("field{0}", numbers), [f"value{n}" for n in numbers]
    yield "SMISMEMBER set absent " + words("member{0}", numbers), [0] + [1] * len(numbers)
    yield "ZRANGE zset 0 -1 WITHSCORES", words("member{0} {0}", numbers).split()
    deadlines = [YEAR_2200_MS + turn for turn in turns]
    yield f"HPEXPIRETIME expiring FIELDS {rounds} " + words("field{0}", turns), deadlines
    yield "XRANGE stream - +", [entry(turn) for turn in turns]
    yield "XPENDING stream group", [rounds, "1-1", f"{rounds}-1", [["consumer", str(rounds)]]]
    for key, count in DOCUMENT_ITEMS.items():
        document = {"turn": rounds - 1, "items": [{"n": n} for n in range(rounds * count)]}
        yield f"JSON.GET {key}", json.dumps(document, separators=(",", ":"))
    yield "BF.MEXISTS bloom absent " + words("item{0}", numbers), [0] + [1] * len(numbers)
    books = [f"book:{turn}" for turn in turns[::2]]
    yield "FT.SEARCH books fox\t@kind:{kind0} NOCONTENT SORTBY year", [len(books), *books]
    origin = "\0" * 8
    nearest = f"*=>[KNN\t1\t@at\t$origin] NOCONTENT PARAMS 2 origin {origin} DIALECT 2"
    yield f"FT.SEARCH points {nearest}", [1, f"point:{rounds - 1}"]
    yield "FCALL_RO turn 0", rounds - 1
    # These users may run nothing else, so they come last.
    yield from ((f"AUTH user{turn} secret{turn}", OK) for turn in turns)


def create_0_4() -> Iterator[Step]:
    yield "TS.CREATE series:labelled LABELS room hall", OK
    yield from ((f"TS.CREATE series:{name}", OK) for name in ("plain", "sums"))
    yield f"TS.CREATERULE series:labelled series:sums AGGREGATION sum {SAMPLES}", OK
    yield "CF.RESERVE cuckoo 1000", OK
    yield "CMS.INITBYDIM counts 200 4", OK
    yield "TOPK.RESERVE top 5 50 4 0.9", OK
    yield "TDIGEST.CREATE digest", OK


def write_0_4(turn: int) -> Iterator[Step]:
    times = range(turn * SAMPLES, (turn + 1) * SAMPLES)
    for key in ("series:labelled", "series:plain"):
        yield "TS.MADD " + " ".join(f"{key} {n} {n + 1.5}" for n in times), times
    yield f"CF.INSERT cuckoo ITEMS kept{turn} removed{turn}", [1, 1]
    yield f"CF.DEL cuckoo removed{turn}", 1
    yield f"CMS.INCRBY counts item{turn} {turn + 5}", [turn + 5]
    yield f"TOPK.INCRBY top item{turn} {turn + 5}", [None]
    yield "TDIGEST.ADD digest " + words("{0}", range(turn * 5, (turn + 1) * 5)), OK
    yield f"FT.SUGADD cities city{turn} {turn + 1} PAYLOAD payload{turn}", turn + 1
    yield f"FT.SYNUPDATE books group{turn} red colour{turn}", OK
    yield f"FT.DICTADD dictionary{turn} word{turn}", 1
    yield f"RPUSH {QUEUE} {turn}", turn + 1


def read_0_4(rounds: int) -> Iterator[Step]:
    turns = range(rounds)
    samples: list[Reply] = [[n, str(n + 1.5).encode()] for n in range(rounds * SAMPLES)]
    yield from ((f"TS.RANGE series:{name} - +", samples) for name in ("labelled", "plain"))
    # The last bucket is still open.
    starts = range(0, (rounds - 1) * SAMPLES, SAMPLES)
    sums = {start: sum(range(start, start + SAMPLES)) + SAMPLES * 3 // 2 for start in starts}
    yield "TS.RANGE series:sums - +", [[start, str(it).encode()] for start, it in sums.items()]
    yield "TS.QUERYINDEX room=hall", ["series:labelled"]
    yield "CF.MEXISTS cuckoo " + words("kept{0} removed{0}", turns), [1, 0] * rounds
    yield "CMS.QUERY counts " + words("item{0}", turns), [turn + 5 for turn in turns]
    yield "TOPK.LIST top", [f"item{turn}" for turn in reversed(turns)]
    yield "TOPK.COUNT top " + words("item{0}", turns), [turn + 5 for turn in turns]
    ranks = range(rounds * 5)
    yield "TDIGEST.BYRANK digest " + words("{0}", ranks), [str(rank) for rank in ranks]
    yield "FT.SUGGET cities ci WITHPAYLOADS", words("city{0} payload{0}", reversed(turns)).split()
    for turn in turns:
        yield f"FT.SEARCH books colour{turn} LIMIT 0 0", [rounds]
        yield f"FT.DICTDUMP dictionary{turn}", [f"word{turn}"]
    yield f"LRANGE {QUEUE} 0 -1", [str(turn) for turn in turns]
    # The ids of events are times, which the script leaves out.
    script = "local\tt={}for\tn,e\tin\tipairs(redis.call('XRANGE',KEYS[1],'-','+'))do\tt[n]=e[2]end"
    yield f"EVAL_RO {script}\treturn(t) 1 {EVENTS}", [["event", "rpush", "key", QUEUE]] * rounds


def create_0_5() -> Iterator[Step]:
    yield from ((f"TS.CREATE {key}", OK) for key in ("merged", "{close}", "{close}:variance"))
    # All rounds fall into the first bucket, which stays open.
    yield "TS.CREATERULE {close} {close}:variance AGGREGATION var.p 1000", OK
    yield "FT.CREATE shelves PREFIX 1 shelf: SCHEMA kind TAG", OK
    # The stored definition needs SCHEMA ADD before this name, which is also an option.
    yield "FT.ALTER shelves SCHEMA ADD sortable TAG", OK


def write_0_5(turn: int) -> Iterator[Step]:
    # The even times arrive late, and are logged as one Merge (edit 6).
    times = range(turn * SAMPLES, (turn + 1) * SAMPLES)
    for batch in (times[1::2], times[::2]):
        yield "TS.MADD " + words("merged {0} {0}", batch), batch

    # The short retention removes the sample at 10, which is logged as an Expire (edit 7).
    source = f"{{raised{turn}}}"
    yield from ((f"TS.CREATE {key}", OK) for key in (source, f"{source}:sums"))
    yield f"TS.CREATERULE {source} {source}:sums AGGREGATION sum 100", OK
    yield from ((f"TS.ADD {source} {time} {time}", time) for time in (10, 90, 100))
    yield from ((f"TS.ALTER {source} RETENTION {retention}", OK) for retention in (20, 0))
    # Without that record, these late samples would drop the expired one from its bucket's sum.
    yield from ((f"TS.ADD {{raised{it}}} {90 + turn} 1", 90 + turn) for it in range(turn))

    yield from ((f"TS.ADD {{close}} {n} {LARGE + 3 * n}", n) for n in range(4 * turn, 4 * turn + 4))
    # This puts the open bucket of the variance (state 3) into the log, as well as the checkpoint.
    yield f"TS.ALTER {{close}} LABELS turn {turn}", OK
    yield f"HSET shelf:{turn} kind wood sortable value{turn}", 2


def read_0_5(rounds: int) -> Iterator[Step]:
    def sample(time: int, value: float) -> Reply:
        return [time, str(value).encode()]

    yield "TS.RANGE merged - +", [sample(n, n) for n in range(rounds * SAMPLES)]
    for turn in range(rounds):
        late = [sample(90 + it, 1) for it in range(turn + 1, rounds)]
        yield f"TS.RANGE {{raised{turn}}} - +", [sample(90, 90), *late, sample(100, 100)]
        yield f"TS.RANGE {{raised{turn}}}:sums - +", [sample(0, 10 + 90 + len(late))]
        yield f"FT.SEARCH shelves @sortable:{{value{turn}}} NOCONTENT", [1, f"shelf:{turn}"]
    # The variance of n values that are d apart is d^2 (n^2 - 1) / 12.
    yield "TS.GET {close}:variance LATEST", sample(0, 3**2 * ((4 * rounds) ** 2 - 1) / 12)


def fill_log() -> Iterator[Step]:
    """A summary of a log needs over 1 MiB of records before it. Zeros take no room when packed."""
    for _ in range(3):
        yield "SET filler " + "\0" * 1_000_000, OK
    yield "DEL filler", 1


def write_0_6() -> Iterator[Step]:
    """These are not part of a round, since 17 MiB of encrypted zeros could not be packed."""
    # A removal is logged as one effect if a list of its elements would take over 16 MiB.
    yield "ZADD {a}ranks 0 first 99 last", 2
    fill = "for\tn=1,17\tdo\tredis.call('ZADD',KEYS[1],n,string.rep('\\0',2^20)..n)end"
    yield f"EVAL {fill}\treturn(redis.call('ZREMRANGEBYRANK',KEYS[1],1,17)) 1 {{a}}ranks", 17
    # Each element of a list counts 32 bytes.
    yield "RPUSH {a}matches first last", 2
    yield "RPUSH {a}matches" + " x" * 530_000, 530_002
    yield "LREM {a}matches 0 x", 530_000
    # The `loading` record stays, with an empty value.
    yield from (("CLIENT SETNAME quoring-loader", OK), ("LOADING BEGIN import", OK))
    yield "LOADING END", OK


def read_0_6() -> Iterator[Step]:
    yield "ZRANGE {a}ranks 0 -1", ["first", "last"]
    yield "LRANGE {a}matches 0 -1", ["first", "last"]


def writes(release: Release, turn: int) -> Iterator[Step]:
    """The writes of one round, counted from 0. Each round changes what earlier ones wrote."""
    if turn == 0:
        yield from create_0_3()
    yield from write_0_3(turn)
    if release >= (0, 4):
        if turn == 0:
            yield from create_0_4()
        yield from write_0_4(turn)
    if release >= (0, 5):
        if turn == 0:
            yield from create_0_5()
        yield from write_0_5(turn)


def reads(release: Release, rounds: int) -> Iterator[Step]:
    """The reads of all that so many rounds have written."""
    if release >= (0, 5):
        yield from read_0_5(rounds)
    if release >= (0, 4):
        yield from read_0_4(rounds)
    yield from read_0_3(rounds)
