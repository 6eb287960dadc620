"""The extension types for reader.py, from their FORMAT.md files."""

import base64
import io
import json
import math
import re
import struct
from typing import Any

import timeseries
import vectors

HEADER, LAYER = struct.Struct("<QIII"), struct.Struct("<QQQddIQB")


def count(number: int) -> bytes:
    if number < 1 << 14:
        return bytes([number]) if number < 64 else struct.pack(">H", 0x4000 | number)
    is_short = number < 1 << 32
    return struct.pack(">BI", 0x80, number) if is_short else struct.pack(">BQ", 0x81, number)


def module_value(name: str, version: int, items: list[Any]) -> bytes:
    out = count(int.from_bytes(base64.urlsafe_b64decode("AAA" + name), "big") << 10 | version)
    for item in items:
        match item:
            case int():
                out += b"\2" + count(item)
            case float():
                out += b"\4" + struct.pack("<d", item)
            case _:
                out += b"\5" + count(len(item)) + item
    return out + b"\0"


class Filter:
    def __init__(self) -> None:
        self.options: list[int] = []
        self.layers: list[list[Any]] = []  # The fields, with the bitmap in place of its size.

    def edit(self, data: Any) -> None:
        match number := data.one("B"):
            case 1 | 2:
                if number == 1:
                    self.options = list(HEADER.unpack(data.read(HEADER.size))[2:])
                for size, *rest in LAYER.iter_unpack(data.read()):
                    self.layers.append([bytearray(size), *rest])
            case 3:
                for (bit,) in data.rows("v"):
                    self.layers[-1][0][bit // 8] |= 1 << bit % 8
                self.layers[-1][2] += 1
            case 4:
                (layer, offset), new = data.take("vv"), data.read()
                self.layers[layer][0][offset : offset + len(new)] = new

    def rdb(self) -> bytes:
        items = [sum(layer[2] for layer in self.layers), len(self.layers), *self.options]
        for bitmap, bits, added, rate, per_item, hashes, capacity, log_bits in self.layers:
            items += [capacity, rate, hashes, per_item, bits, log_bits, bitmap, added]
        return module_value("MBbloom--", 4, items)


def rounded(value: float, form: int) -> float:
    """The nearest f16, bfloat16 or f32."""
    bits, least = {9: (11, -24), 10: (8, -133), 11: (24, -149)}[form]
    unit = 2.0 ** max(math.frexp(value)[1] - bits, least)
    return round(value / unit) * unit


def number_of(form: int, raw: bytes) -> int | float:
    if form <= 8:
        return int.from_bytes(raw, "little", signed=True)
    raw = b"\0\0" + raw if form % 16 == 10 else raw
    value: float = struct.unpack({2: "<e", 4: "<f", 8: "<d"}[len(raw)], raw)[0]
    if form % 16 <= 11:
        decimals = (float(f"{value:.{digits}e}") for digits in range(9))
        value = next(it for it in decimals if rounded(it, form % 16) == value)
    is_whole = value.is_integer() and -(2**63) <= value < 2**63 and str(value) != "-0.0"
    return int(value) if form > 16 and is_whole else value


def packed(data: io.BytesIO) -> Any:
    tag = data.read(1)[0]
    if tag < 0x83:
        return data.read(tag).decode() if tag < 64 else [*range(64), None, False, True][tag - 64]
    if tag < 0x88:
        return struct.unpack("<Q" if tag == 0x83 else "<d", data.read(8))[0]
    if tag < 0x90:
        return int.from_bytes(data.read(tag - 0x87), "little", signed=True)
    body = data.read(int.from_bytes(data.read(4 if tag & 1 else 1), "little"))
    if tag < 0x94:
        return body.decode()
    if tag < 0x96:
        width = [*range(9), 2, 2, 4, 4, 8][body[0] % 16]
        return [number_of(body[0], body[at : at + width]) for at in range(1, len(body), width)]
    inner, values = io.BytesIO(body), []
    while inner.tell() < len(body):
        values.append(packed(inner))
    return values if tag < 0x98 else dict(zip(values[::2], values[1::2], strict=True))


def item_of(token: int, data: io.BytesIO) -> Any:
    if token == 0xF8:
        return packed(data)
    parts: list[Any] = []
    while (inner := data.read(1)[0]) != 0xFE:
        if token != 0xFA:
            parts += packed(data) if inner == 0xFC else [item_of(inner, data)]
        elif inner == 0xFC:
            parts += [(packed(data), member) for member in packed(data).items()]
        else:
            name, rank = packed(data), packed(data)
            parts.append((rank, (name, item_of(data.read(1)[0], data))))
    if token == 0xFA:
        return dict(member for _, member in sorted(parts))
    return "".join(parts) if token == 0xFB else parts


def text_of(value: Any) -> str:
    match value:
        case dict():
            return "{" + ",".join(f"{text_of(k)}:{text_of(v)}" for k, v in value.items()) + "}"
        case list():
            return "[" + ",".join(map(text_of, value)) + "]"
        case float():
            text = re.sub(r"(\d)\.?(\d*)e-05", r"0.0000\1\2", repr(value))
            return re.sub(r"e\+?(-?)0?", r"e\1", text)
    return json.dumps(value, ensure_ascii=False)


class Document:
    def __init__(self) -> None:
        self.root: list[Any] = [None]
        self.pieces = b""

    def join_pieces(self) -> None:
        if self.pieces:
            self.root, self.pieces = [item_of(self.pieces[0], io.BytesIO(self.pieces[1:]))], b""

    def edit(self, data: Any) -> None:
        if data.getvalue() >= b"\xf8":
            self.pieces += data.read()
        while data:
            self.join_pieces()
            parent, step = self.root, 0
            while (tag := data.one("B")) < 0xF0:
                size = tag if tag < 0xE0 else int.from_bytes(data.read(4), "big")
                parent, step = parent[step], size if tag == 0xE1 else data.read(size).decode()
            match tag:
                case 0xF0:
                    parent[step] = packed(data)
                case 0xF1:
                    del parent[step]
                case 0xF2:
                    index, removed = packed(data), packed(data)
                    parent[step][index : index + removed] = packed(data)
                case 0xF3:
                    parent[step] += packed(data)

    def rdb(self) -> bytes:
        self.join_pieces()
        return module_value("ReJSON-RL", 3, [text_of(self.root[0]).encode()])


class Suggestions:
    def __init__(self) -> None:
        self.entries: dict[bytes, tuple[float, bytes]] = {}

    def edit(self, data: Any) -> None:
        if data.one("B") == 1:
            score = struct.unpack("<f", data.read(4))[0]
            text = data.one("b")
            self.entries[text] = score, data.read()
        else:
            del self.entries[data.read()]

    def rdb(self) -> bytes:
        items: list[Any] = [len(self.entries)]
        for text in sorted(self.entries, key=lambda it: (it.decode().lower().encode(), it)):
            score, payload = self.entries[text]
            items += [text + b"\0", score, payload + b"\0"]
        return module_value("trietype0", 1, items)


class Sketch:
    def __init__(self) -> None:
        self.fields, self.cells = [0] * 8, bytearray()

    def edit(self, data: Any) -> None:
        size, mask = data.take("vB")
        self.fields = [data.one("v") if mask >> at & 1 else it for at, it in enumerate(self.fields)]
        self.cells = self.cells[:size].ljust(size, b"\0")
        for offset, new in data.rows("vb"):
            self.cells[offset : offset + len(new)] = new

    def double(self, at: int) -> float:
        return float(struct.unpack("<d", struct.pack("<Q", self.fields[at]))[0])


class Cuckoo(Sketch):
    def rdb(self) -> bytes:
        layers, first, _, _, bucket_size, _, expansion, _ = self.fields
        items: list[Any] = self.fields[:7]
        cells = io.BytesIO(self.cells)
        for buckets in (first * expansion**layer for layer in range(layers)):
            items += [buckets, cells.read(buckets * bucket_size)]
        return module_value("MBbloomCF", 4, items)


class CountMin(Sketch):
    def rdb(self) -> bytes:
        return module_value("CMSk-TYPE", 0, [*self.fields[:3], self.cells])


class TopK(Sketch):
    def rdb(self) -> bytes:
        (k, width, depth), cells = self.fields[:3], io.BytesIO(self.cells)
        buckets, entries, names = cells.read(8 * width * depth), cells.read(16 * k), cells.read()
        heap, texts = b"", []
        for fingerprint, number, start, size in struct.iter_unpack("<4I", entries):
            heap += struct.pack("<II8xI4x", fingerprint, size, number)
            texts.append(names[start : start + size] + b"\0")
        items = [k, width, depth, self.double(3), buckets, heap, *texts]
        return module_value("TopK-TYPE", 0, items)


class TDigest(Sketch):
    def rdb(self) -> bytes:
        compression, _, _, size, total, merged, _, passes = self.fields
        nodes = list(struct.iter_unpack("<dd", self.cells[: 16 * size]))
        if size > merged:
            first, *rest = sorted(nodes, key=lambda it: it[0])
            nodes, before, passes = [first], 0.0, passes + 1
            for mean, weight in rest:
                last, both = nodes[-1][0], nodes[-1][1] + weight
                share = both * (compression / (math.tau * total * math.log(total)))
                if all(share <= q * (1 - q) for q in (before / total, (before + both) / total)):
                    nodes[-1] = (min(last + (mean - last) * weight / both, mean), both)
                else:
                    before += nodes[-1][1]
                    nodes.append((mean, weight))
        items = [float(compression), self.double(1), self.double(2), 6 * compression + 10]
        items += [len(nodes), 0, passes, float(total), 0.0]
        return module_value("TDIS-TYPE", 0, items + [it[at] for at in (0, 1) for it in nodes])


class Series(timeseries.Series):
    def rdb(self) -> bytes:
        return module_value("TSDB-TYPE", 9, self.items())


def string(text: bytes) -> bytes:
    if re.fullmatch(rb"0|-?[1-9]\d{0,9}", text) and -(1 << 31) <= (number := int(text)) < 1 << 31:
        size = next(it for it in range(3) if -128 <= number >> 8 * ((1 << it) - 1) < 128)
        return bytes([0xC0 + size]) + number.to_bytes(1 << size, "little", signed=True)
    return count(len(text)) + text


def tagged_element(text: bytes) -> bytes:
    if re.fullmatch(rb"0|-?[1-9]\d*", text) and -(1 << 61) <= int(text) < 1 << 61:
        return b"\1" + struct.pack("<q", int(text))
    is_shortest = re.fullmatch(rb"-?\d+\.\d+", text) and repr(float(text)).encode() == text
    if is_shortest and (raw := struct.pack("<d", float(text)))[0] % 4 == 0:
        return b"\2" + raw
    return (b"\3" if len(text) <= 7 else b"\0") + string(text)


class Array:
    def __init__(self) -> None:
        self.elements: dict[int, bytes] = {}
        self.cursor = 0

    def edit(self, data: Any) -> None:
        number, index = data.take("Bv")
        match number:
            case 1 | 2:
                values = [value for (value,) in data.rows("b")]
                self.elements.update(enumerate(values, index))
                self.cursor = index + len(values) if number == 2 else self.cursor
            case 3:
                last = index + data.one("v")
                for deleted in [it for it in self.elements if index <= it <= last]:
                    del self.elements[deleted]
            case 4:
                self.cursor = index

    def rdb(self) -> bytes:
        cursor = b"\1" + count(self.cursor - 1) if self.cursor else b"\0"
        elements = (count(at) + tagged_element(it) for at, it in sorted(self.elements.items()))
        return count(len(self.elements)) + cursor + b"".join(elements)


class VectorSet(vectors.VectorSet):
    def rdb(self) -> bytes:
        return module_value("vectorset", 0, self.items())


KINDS = [Document, Filter, Suggestions, Cuckoo, CountMin, TopK, TDigest, Series, Array, VectorSet]
TYPES = dict(enumerate(KINDS, 1))
