#!/usr/bin/env python3
"""Prints the DEBUG DIGEST of the newest checkpoints of a plain data directory: directory.py DIR.

It follows references to value files, and ignores the log. Like reader.py, it uses only FORMAT.md.
"""

import struct
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import lz4.block
from crc32c import crc32c
from reader import EXTENSION, HASH, SET, Input, Shard, Value, digest_of_shards, image, met
from xxhash import xxh3_64_intdigest as xxh64
from xxhash import xxh3_128_intdigest as xxh128

PAGE_BYTES = 4096


def blocks(path: Path) -> Iterator[Input]:
    data = Input(path.read_bytes())
    header, trailer = data.read(PAGE_BYTES), data.getvalue()[-PAGE_BYTES:]
    magic, version, checksum = struct.unpack("<8sI4080xI", header)
    assert (magic, checksum) == (b"QUORCKP1", crc32c(header[:-4])) and version in (2, 4, 5), path
    last, count, trailer_checksum = struct.unpack("<12xIQ4068xI", trailer)
    assert trailer_checksum == crc32c(header[12:64] + trailer[:-4]), path
    for number in range(1, count + 1):
        *start, stored_length, length, before = struct.unpack("<4sIIII", head := data.read(20))
        assert (*start, before) == (b"QCKB", number, checksum), path
        checksum, stored = data.one("I"), data.read(stored_length)
        assert checksum == crc32c(header[12:64] + head + stored), path
        if version == 2 or number > 1:
            yield Input(lz4.block.decompress(stored, length) if stored_length < length else stored)
    assert checksum == last, path


def resolve(directory: Path, reference: bytes, at: int) -> Value:
    kind, _, length, id, offset, digest = struct.unpack("<BHI8sII", reference)
    with (directory / "values" / f"{id.hex()}.values").open("rb") as file:
        file.seek(offset)
        own_length, content, tag = struct.unpack(f"<I{length - 20}s16s", file.read(length))
    checksum = xxh128(content) ^ (int(id.hex(), 16) << 64 | offset)
    assert (own_length, tag) == (length, checksum.to_bytes(16, "little")), (file.name, offset)
    whole = lz4.block.decompress(content[1:]) if content[0] & 1 else content[1:]
    assert kind == (128 + whole[1] if whole[0] == EXTENSION else whole[0]), (file.name, offset)
    met["stored type"].add(whole[0])
    met["compression"].add(content[0] & 1)
    value = image(whole[0], Input(whole[1:]), at)
    if kind in (SET, HASH):
        found = kind + sum(xxh64(b, xxh64(a) if kind == HASH else 0) for a, b in value.data.items())
    else:
        found = xxh64(value.data.rdb() if value.kind == EXTENSION else whole)
    assert found % 2**32 == digest, (file.name, offset)
    return value


def read(directory: Path) -> str:
    newest = {path.name[:4]: path for path in sorted(directory.glob("checkpoints/*.ckpt"))}
    shards = {path: Shard() for path in newest.values()}
    for path, shard in shards.items():
        for block in blocks(path):
            shard.load(block, partial(resolve, directory))
    return digest_of_shards(list(shards.values()))


if __name__ == "__main__":
    print(read(Path(sys.argv[1])) if sys.argv[1:] else __doc__)
