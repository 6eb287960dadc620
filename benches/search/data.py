#!/usr/bin/env python3
"""Prepares the data of the search benchmarks. It takes about an hour, and can be resumed.

Usage: data.py DIRECTORY

Sources: Debian's wordnet-base (Princeton University), dict-gcide (GNU) and dataset-fashion-mnist
(Zalando Research). The sentences are embedded with all-MiniLM-L6-v2.
"""

import gzip
import random
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
# The first 2,000 rows of each set are queries.
ROWS = 502_000
CHUNK = 2000
BATCH = 50


def passages() -> Iterator[str]:
    for path in sorted(Path("/usr/share/wordnet").glob("data.*")):
        yield from (line.partition("| ")[2] for line in path.read_text().splitlines())
    with gzip.open("/usr/share/dictd/gcide.dict.dz", "rt", errors="replace") as file:
        for paragraph in file.read().split("\n\n"):
            yield re.sub(r"\[[^]]*\]|\\[^\\]*\\|--\w.*|[{}]", " ", paragraph)


def sentences() -> list[str]:
    found: dict[str, str] = {}
    for passage in passages():
        for part in re.split(r"[.;]\s", passage):
            words = re.findall(r"[A-Za-z']+", part)
            if 3 <= len(words) <= 24:
                found.setdefault(" ".join(words).lower(), " ".join(words))
    return random.Random(1).sample(sorted(found.values()), ROWS)


def embed(texts: list[str], path: Path) -> None:
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.enable_padding()
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    model = hf_hub_download(MODEL, "onnx/model_quantized.onnx")
    session = onnxruntime.InferenceSession(model, options)
    with path.open("ab") as file:
        done = file.tell() // (4 * DIMENSIONS * CHUNK) * CHUNK
        file.truncate(done * 4 * DIMENSIONS)
        for start in range(done, len(texts), CHUNK):
            chunk = texts[start : start + CHUNK]
            vectors = np.empty((CHUNK, DIMENSIONS), "<f4")
            # Batches of equal length need no padding.
            order = np.argsort([len(tokenizer.encode(text)) for text in chunk])
            for rows in order.reshape(-1, BATCH):
                ids = np.array([it.ids for it in tokenizer.encode_batch([chunk[n] for n in rows])])
                mask = np.sign(ids)
                inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": 0 * ids}
                vectors[rows] = (session.run(None, inputs)[0] * mask[..., None]).sum(1)
            file.write((vectors / np.linalg.norm(vectors, axis=1, keepdims=True)).tobytes())


def images(name: str) -> bytes:
    path = Path(f"/usr/share/datasets/fashion-mnist/{name}-images-idx3-ubyte.gz")
    return gzip.decompress(path.read_bytes())[16:]


def main(directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    pixels = images("t10k")[: 2000 * 784] + images("train")
    np.frombuffer(pixels, "u1").astype("<f4").tofile(directory / "fashion.f32")
    texts = sentences()
    (directory / "sentences.txt").write_text("\n".join(texts))
    embed(texts, directory / "sentences.f32")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
