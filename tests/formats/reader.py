#!/usr/bin/env python3
"""Prints the DEBUG DIGEST of a cut of an archive: reader.py DIRECTORY [MARK].

It follows the FORMAT.md files and shares no code with the server. It needs crc32c, lz4 and xxhash.
"""

import binascii
import io
import json
import struct
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import reduce
from operator import xor
from pathlib import Path
from typing import Any

import extensions
import lz4.block
from crc32c import crc32c
from xxhash import xxh3_128_intdigest

STRING, LIST, SET, HASH, ZSET, STREAM, TIMED_HASH = range(1, 8)
EXTENSION = 13
TIMED_SET = 15
IMAGES = [*range(1, 8), EXTENSION, TIMED_SET]
TIMED = {TIMED_HASH: HASH, TIMED_SET: SET}

# Layouts: b bytes, v varint, i id, B u8, H u16, I u32, q i64, d f64.
ELEMENTS = {LIST: "b", SET: "b", HASH: "bb", ZSET: "db"}
EFFECTS = {
    1: "", 2: "b", 3: "qb", 4: "b", 5: "b", 6: "vb", 7: "q", 8: "", 9: "qb", 10: "", 11: "v",
    12: "b", 16: "bb", 17: "b", 18: "qb", 19: "b", 20: "b", 21: "b", 22: "v", 23: "v", 24: "vb",
    25: "vb", 26: "vv", 32: "b", 33: "b", 34: "qb", 35: "b", 40: "db", 41: "b", 48: "", 49: "Bb",
    56: "b", 57: "", 58: "qb",
}
EDITS = {
    1: "ibb", 2: "v", 3: "b", 4: "iiv", 5: "biv", 6: "b", 7: "bbvvb", 8: "bb", 9: "bb", 10: "b",
    11: "vvvv", 12: "bbi", 13: "v", 14: "bb",
}
RECORDS = {8: "vBv", 9: "vvvb", 10: "v", 11: "vbb", 12: "v", 14: "b"} | dict.fromkeys(IMAGES, "b")

# The kinds that were read, by which a test knows its reach.
met: dict[str, set[int]] = defaultdict(set)


class Input(io.BytesIO):
    def __bool__(self) -> bool:
        return self.tell() < len(self.getbuffer())

    def one(self, letter: str) -> Any:
        match letter:
            case "v":
                low = self.read(1)[0]
                return low if low < 128 else low - 128 + (self.one("v") << 7)
            case "b":
                return self.read(self.one("v"))
            case "i":
                return self.take("vv")
        return struct.unpack("<" + letter, self.read(struct.calcsize("<" + letter)))[0]

    def take(self, layout: str) -> tuple[Any, ...]:
        return tuple(map(self.one, layout))

    def rows(self, layout: str) -> Iterator[tuple[Any, ...]]:
        while self:
            yield self.take(layout)


def pack(item: Any) -> bytes:
    if isinstance(item, int):
        return bytes([item]) if item < 128 else bytes([item & 127 | 128]) + pack(item >> 7)
    return pack(len(item)) + item if isinstance(item, bytes) else b"".join(map(pack, item))


def digest(*parts: bytes | int) -> int:
    raw = (part if isinstance(part, bytes) else part.to_bytes(16, "little") for part in parts)
    return int(xxh3_128_intdigest(b"".join(struct.pack("<Q", len(part)) + part for part in raw)))


class Stream:
    def __init__(self) -> None:
        self.entries: dict[Any, Any] = {}  # id: fields, values
        self.groups: dict[Any, Any] = {}  # group: last id, read
        self.consumers: dict[Any, Any] = {}  # (group, consumer): seen, active
        self.pending: dict[Any, Any] = {}  # (group, id): owner, delivery
        self.marks: dict[Any, Any] = {}  # id: producer, name
        self.counters: list[Any] = [(0, 0), (0, 0), 0]
        self.idempotence: list[int] = []

    def edit(self, data: Input) -> None:
        met["edit"].add(number := data.one("B"))
        match number, *data.take(EDITS[number]):
            case 1, id, *words:
                self.entries[id] = words
                self.counters = [id, self.counters[1], self.counters[2] + 1]
            case 2, count:
                self.entries = dict(list(self.entries.items())[count:])
            case 3, ids:
                for id in Input(ids).rows("vv"):
                    del self.entries[id]
            case 4, *counters:
                self.counters = counters
            case 5, group, *position:
                self.groups[group] = position
            case 6, group:
                del self.groups[group]
                self.consumers = {k: v for k, v in self.consumers.items() if k[0] != group}
                self.pending = {k: v for k, v in self.pending.items() if k[0] != group}
            case 7, group, owner, *times, deliveries:
                self.consumers[group, owner] = times
                self.pending |= {(group, d[0]): (owner, d) for d in Input(deliveries).rows("ivv")}
            case 8, *names:
                del self.consumers[tuple(names)]
                self.pending = {k: v for k, v in self.pending.items() if [k[0], v[0]] != names}
            case 9 | 10, *named, ids:
                for id in Input(ids).rows("vv"):
                    for group in named or self.groups:
                        self.pending.pop((group, id), None)
            case 11, *numbers:
                self.marks = self.marks if numbers[:2] == self.idempotence[:2] else {}
                self.idempotence = numbers
            case 12, *names, id:
                self.marks = {k: v for k, v in self.marks.items() if v != names} | {id: names}
                own = [k for k, v in self.marks.items() if v[0] == names[0]]
                if len(own) > self.idempotence[1]:
                    del self.marks[min(own)]
                self.idempotence[2] += 1
            case 13, count:
                self.marks = dict(sorted(self.marks.items())[count:])
            case 14, group, deliveries:
                self.pending |= {(group, d[0]): (None, d) for d in Input(deliveries).rows("ivv")}

    def facts(self) -> Iterator[tuple[Any, ...]]:
        yield 4, self.counters
        yield from ((1, entry) for entry in self.entries.items())
        yield from ((5, group) for group in self.groups.items())
        yield from ((7, consumer, b"") for consumer in self.consumers.items())
        yield from ((12, names, id) for id, names in self.marks.items())
        for (group, _), (owner, delivery) in self.pending.items():
            head = (14, group) if owner is None else (7, group, owner, self.consumers[group, owner])
            yield head, pack(delivery)
        if self.idempotence:
            yield 11, self.idempotence


@dataclass
class Value:
    kind: int
    data: Any
    deadlines: dict[bytes, float]
    at: int = -1

    def digest(self) -> int:
        if self.kind == STRING:
            return digest(b"string", self.data)
        if self.kind == EXTENSION:
            return digest(b"extension", self.data.rdb())
        if self.kind == LIST:
            return int(reduce(lambda before, item: digest(b"list", before, item), self.data, 0))
        scores = self.data if self.kind == ZSET else self.deadlines
        parts = [digest(b"zset", member, struct.pack("<d", scores[member])) for member in scores]
        if self.kind == SET:
            parts += [digest(b"set", member) for member in self.data]
        elif self.kind == HASH:
            parts += [digest(b"hash", *pair) for pair in self.data.items()]
        elif self.kind == STREAM:
            parts += [digest(b"stream", pack(fact)) for fact in self.data.facts()]
        return reduce(xor, parts)


def image(kind: int, data: Input, at: int = -1) -> Value:
    if kind in TIMED:
        return Value(TIMED[kind], image(TIMED[kind], data).data, image(ZSET, data).data, at)
    content: Any
    if kind == STRING:
        content = data.read()
    elif kind == EXTENSION:
        content = extensions.TYPES[data.one("B")]()
        for (edit,) in data.rows("b"):
            content.edit(Input(edit))
    elif kind == STREAM:
        content = Stream()
        while data:
            content.edit(data)
    else:
        rows = [data.take(ELEMENTS[kind]) for _ in range(data.one("v") if data else 0)]
        pairs = ((row[-1], row[0]) if kind == ZSET else (row[0], row[-1]) for row in rows)
        content = [row[0] for row in rows] if kind == LIST else dict(pairs)
    return Value(kind, content, {}, at)


def join(kind: int, pieces: list[Any]) -> bytes:
    """The content of a whole value."""
    if kind in TIMED:
        return b"".join(join(HASH, [p for p in pieces if p[0] == ordinal]) for ordinal in (0, 1))
    if kind == EXTENSION:
        return b"".join(piece[2][piece[0] > 1 :] for piece in pieces)
    count = pack(sum(piece[1] for piece in pieces)) if kind in ELEMENTS else b""
    return count + b"".join(piece[2] for piece in sorted(pieces))


def change(value: Value, effect: tuple[Any, ...]) -> None:
    data = value.data
    match effect:
        case 5, tail:
            value.data += tail
        case 6, offset, new:
            value.data = data[:offset].ljust(offset, b"\0") + new + data[offset + len(new) :]
        case 7, at:
            value.at = at
        case (8,):
            value.at = -1
        case (16 | 24, place, item) | (40, item, place):
            data[place] = item
        case 17 | 33 | 41, member:
            data.pop(member, None)
            value.deadlines.pop(member, None)
        case 18 | 34, at, field:
            value.deadlines[field] = at
        case 19 | 35, field:
            value.deadlines.pop(field, None)
        case 20, item:
            data.insert(0, item)
        case 21, item:
            data.append(item)
        case 22, count:
            del data[:count]
        case 23, count:
            del data[len(data) - count :]
        case 25, index, item:
            data.insert(index, item)
        case 26, index, count:
            del data[index : index + count]
        case 32, member:
            data[member] = member


def remove(value: Value, edit: Input) -> None:
    met["removal"].add(kind := edit.one("B"))
    match kind, *edit.take("vv"):
        case 1, start, count:
            ranked = sorted(value.data, key=lambda member: (value.data[member], member))
            for member in ranked[start : start + count]:
                del value.data[member]
        case 2, start, count:
            element = edit.read()
            places = [at for at in range(start, len(value.data)) if value.data[at] == element]
            gone = set(places[:count])
            value.data[:] = [item for at, item in enumerate(value.data) if at not in gone]


class Shard:
    def __init__(self) -> None:
        self.index = 0
        self.databases: dict[int, dict[bytes, Value]] = defaultdict(dict)
        self.unfinished: dict[int, Any] = {}

    def load(self, block: Input, resolve: Callable[[bytes, int], Value] | None = None) -> None:
        for (head,) in block.rows("B"):
            met["record"].add(kind := head & 127)
            if kind in (*IMAGES, 8, 14):
                db, at, key = block.one("v"), block.one("q") if head & 128 else -1, block.one("b")
            match kind, *block.take(RECORDS[kind]):
                case _, content if kind in IMAGES:
                    self.databases[db][key] = image(kind, Input(content), at)
                case 14, reference:
                    assert resolve, "an archive refers to a value file"
                    self.databases[db][key] = resolve(reference, at)
                case 8, id, kind, _:
                    met["type in pieces"].add(kind)
                    self.unfinished[id] = [db, at, key, kind]
                case 9, id, *piece:
                    self.unfinished[id].append(piece)
                case 10, id:
                    db, at, key, kind, *pieces = self.unfinished.pop(id)
                    self.databases[db][key] = image(kind, Input(join(kind, pieces)), at)

    def apply(self, payload: Input) -> None:
        assert payload.one("B") == 1
        for (head,) in payload.rows("B"):
            met["effect"].add(kind := head & 63)
            if not head & 128:
                db, key = payload.take("vb")
            keys = self.databases[db]
            match kind, *payload.take(EFFECTS[kind]):
                case (1,):
                    keys.pop(key, None)
                case 2 | 4, text:
                    at = keys[key].at if kind == 4 and key in keys else -1
                    keys[key] = Value(STRING, text, {}, at)
                case 3, at, text:
                    keys[key] = Value(STRING, text, {}, at)
                case 9, at, whole:
                    keys[key] = image(whole[0], Input(whole[1:]), at)
                case (10,):
                    keys.clear()
                case 11, other:
                    self.databases[db], self.databases[other] = self.databases[other], keys
                case 12, to:
                    keys[to] = keys.pop(key)
                case (48,):
                    keys.setdefault(key, image(STREAM, Input())).data.edit(payload)
                case 49, 0, edit:
                    remove(value := keys[key], Input(edit))
                    if not value.data:
                        del keys[key]
                case 49, id, edit:
                    keys.setdefault(key, image(EXTENSION, Input(pack(id)))).data.edit(Input(edit))
                case effect if kind < 48:
                    made = {16: HASH, 20: LIST, 21: LIST, 32: SET, 40: ZSET}.get(kind, STRING)
                    change(value := keys.setdefault(key, image(made, Input())), effect)
                    if value.kind != STRING and not value.data:
                        del keys[key]


def read_object(archive: Path, name: str) -> tuple[Any, Input]:
    data, checksum = Input((archive / name).read_bytes()), crc32c(name.encode())
    assert data.read(8) == b"QUORARC1", name
    sections = [bytearray()]
    for length, stored_length, expected in data.rows("III"):
        stored = data.read(stored_length)
        checksum = crc32c(struct.pack("<II", length, stored_length) + stored, checksum)
        assert checksum == expected, name
        sections[-1] += lz4.block.decompress(stored, length) if stored_length < length else stored
        if length == 0:
            sections.append(bytearray())
    head, body, _ = sections
    return json.loads(head), Input(body)


def log_name(number: int) -> str:
    return f"log/{2**64 - 1 - number:016x}"


def divide(parents: list[Shard], count: int) -> list[Shard]:
    children = [Shard() for _ in range(count)]
    for db, keys in (item for parent in parents for item in parent.databases.items()):
        for key, value in keys.items():
            tag, brace, _ = key.partition(b"{")[2].partition(b"}")
            slot = binascii.crc_hqx(tag if tag and brace else key, 0) % 16384
            children[slot * count // 16384].databases[db][key] = value
    return children


def restore(archive: Path, mark: str | None = None, which_base: int = -1) -> str:
    newest = min(path.name for path in archive.glob("log/" + "[0-9a-f]" * 16))
    catalogue = read_object(archive, f"log/{newest}")[0]["catalogue"]
    point = dict(catalogue["marks"])[mark] if mark else catalogue["ranges"][-1]["last"]
    cuts = read_object(archive, log_name(point["object"]))[0]["cuts"]
    indexes = next(cut["indexes"] for cut in cuts if cut["point"] == point)
    bases = [base for base in catalogue["bases"] if base["from"]["number"] <= point["number"]]
    base = bases[which_base]
    splits = {log_name(it["object"] + 1): it["shards"] for it in catalogue.get("splits", [])}
    manifest = read_object(archive, base["name"] + "/manifest")[0]
    names = [part for shard in manifest for part in shard["parts"]]
    shards = [Shard() for _ in manifest]
    for name in [*names, *map(log_name, range(base["first_object"], point["object"] + 1))]:
        if splits.get(name, 0) > len(shards):
            shards = divide(shards, splits[name])
        body = read_object(archive, name)[1]
        for kind, number, index, length in body.rows("BHqq"):
            shard, data = shards[number], Input(body.read(length))
            if kind == 3:
                shard.load(data)
            elif kind == 1 and shard.index < index <= indexes[number]:
                shard.apply(data)
            shard.index = max(shard.index, index)
    return digest_of_shards(shards)


def digest_of_shards(shards: list[Shard]) -> str:
    digests = (
        digest(struct.pack("<H", db), key, struct.pack("<q", value.at), value.digest())
        for shard in shards
        for db, keys in shard.databases.items()
        for key, value in keys.items()
    )
    return f"{reduce(xor, digests, 0):032x}00000000"


if __name__ == "__main__":
    print(restore(Path(sys.argv[1]), "".join(sys.argv[2:])) if sys.argv[1:] else __doc__)
