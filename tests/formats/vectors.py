"""Vector sets for reader.py, from engine/src/types/vector_set/FORMAT.md."""

import itertools
from collections import defaultdict
from typing import Any


def optional(data: Any) -> bytes:
    """The digest does not tell empty attributes from none."""
    return bytes(data.read(max(data.one("v") - 1, 0)))


class VectorSet:
    """Keeps the graph only to check that each step fits it."""

    def __init__(self) -> None:
        self.shape = (0, 0, 0, 0)
        self.names: list[bytes] = []
        self.elements: dict[bytes, list[bytes]] = {}
        self.links: dict[tuple[int, bytes], set[bytes]] = defaultdict(set)

    def toggle(self, level: int, *ids: int) -> None:
        for name, other in itertools.permutations(self.names[it] for it in ids):
            self.links[level, name] ^= {other}
            assert len(self.links[level, name]) <= self.shape[1] * (2 if level else 3)

    def add(self, data: Any) -> None:
        self.shape = quantization, _, dimensions, _ = data.take("vvvv")
        name, attributes, _ = data.one("b"), optional(data), data.take("ff")
        size = [4 * dimensions, dimensions, -(-dimensions // 64) * 8][quantization]
        self.elements[name] = [name, attributes, data.read(size)]
        self.names.append(name)
        for level in range(data.one("B")):
            for other in itertools.accumulate(data.take("v" * data.one("v"))):
                self.toggle(level, other, len(self.names) - 1)

    def edit(self, data: Any) -> None:
        for (number,) in data.rows("B"):
            match number:
                case 1:
                    self.add(data)
                case 2:
                    del self.elements[name := data.one("b")]
                    self.names[self.names.index(name)] = self.names[-1]
                    self.names.pop()
                    for level in range(16):
                        for other in self.links.pop((level, name), ()):
                            self.links[level, other].remove(name)
                case 3:
                    name = data.one("b")
                    self.elements[name][1] = optional(data)
                case 4:
                    self.toggle(*data.take("Bvv"))

    def items(self) -> list[Any]:
        quantization, m, dimensions, inputs = self.shape
        parts = itertools.chain.from_iterable(sorted(self.elements.values()))
        return [dimensions, len(self.names), quantization + 256 * m, inputs, *parts]
