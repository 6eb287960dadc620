"""Time series for reader.py, from their FORMAT.md. Of the rules, it knows only `sum`."""

import struct
from typing import Any

WIDTHS = (0, 5, 8, 11, 15, 32, 64)
SUM = 3
Sample = tuple[int, int]  # The time, and the bits of the value.


def double(bits: int) -> float:
    return float(struct.unpack("<d", struct.pack("<Q", bits))[0])


class Bits:
    def __init__(self, data: bytes = b"") -> None:
        self.value, self.count = int.from_bytes(data, "little"), 0

    def take(self, width: int) -> int:
        self.value, low = divmod(self.value, 1 << width)
        return low

    def put(self, value: int, width: int) -> None:
        self.value |= value % (1 << width) << self.count
        self.count += width

    def ones(self, most: int) -> int:
        return next((count for count in range(most) if not self.take(1)), most)

    def number(self) -> int:
        return self.take(self.take(7))

    def column(self, count: int) -> list[int]:
        def signed(zigzag: int) -> int:
            return zigzag >> 1 ^ -(zigzag & 1)

        values, usual = [signed(self.number())], signed(self.number())
        while len(values) < count:
            width = self.take(7)
            for _ in range(min(32, count - len(values))):
                values.append(values[-1] + usual + signed(self.take(width)))
        return values


def gorilla(bits: Bits, count: int) -> list[Sample]:
    samples, interval, leading, window = [(bits.take(64), bits.take(64))], 0, 0, 0
    while len(samples) < count:
        width = WIDTHS[bits.ones(6)]
        half = 1 << width >> 1
        interval += (bits.take(width) ^ half) - half
        if (ones := bits.ones(2)) == 2:
            leading, window = bits.take(5), bits.take(6) + 1
        difference = ones and bits.take(window) << 64 - leading - window
        samples.append((samples[-1][0] + interval, samples[-1][1] ^ difference))
    return samples[:count]


def decimal(bits: Bits, count: int) -> list[Sample]:
    scale, times = 10 ** bits.number(), bits.column(count)
    values = [struct.unpack("<Q", struct.pack("<d", it / scale))[0] for it in bits.column(count)]
    for _ in range(bits.number()):
        index = bits.number()
        values[index] = bits.take(64)
    return list(zip(times, values, strict=True))


def take_chunk(samples: list[Sample], size: int) -> list[Any]:
    """Removes the samples of one compressed chunk of a dump, and returns its items."""
    bits, count, interval, leading, trailing = Bits(), 1, 0, 32, 32
    first = last = samples.pop(0)
    while samples and bits.count <= 8 * (size - 32):
        time, value = samples.pop(0)
        change, interval, xor = time - last[0] - interval, time - last[0], value ^ last[1]
        ones = change and sum(width <= max(change, ~change).bit_length() for width in WIDTHS)
        bits.put((1 << ones) - 1, min(ones + 1, 6))
        bits.put(change, WIDTHS[ones])
        bits.put(xor > 0, 1)
        if xor:
            high, low = min(64 - xor.bit_length(), 31), (xor & -xor).bit_length() - 1
            is_new = high < leading or low < trailing or high + low >= leading + trailing + 11
            bits.put(is_new, 1)
            if is_new:
                leading, trailing = high, low
                bits.put(63 - high - low << 5 | high, 11)
            bits.put(xor >> trailing, 64 - leading - trailing)
        last, count = (time, value), count + 1
    data = bits.value.to_bytes(max(48, -(-bits.count // 64) * 8), "little")
    state = [last[0], interval, last[1], leading, trailing]
    return [len(data), count, bits.count, first[1], first[0], *state, data]


class Series:
    def __init__(self) -> None:
        self.samples: dict[int, int] = {}

    def edit(self, data: Any) -> None:
        match data.one("B"):
            case 1:
                self.options = data.take("vvvvvv")
                self.source = data.take("b" * data.one("v"))
                self.labels = list(type(data)(data.one("b")).rows("bb"))
                self.rules = []
                for *rule, state in data.rows("bvvvv"):
                    self.rules.append(rule)
                    data.take("v" * 12 if state else "")
            case 2:
                self.samples.update([data.take("qQ")])
            case 6:
                self.samples.update(data.rows("qQ"))
            case 3:
                low, high = data.take("vv")
                self.samples = {at: it for at, it in self.samples.items() if not low <= at <= high}
            case 7:
                before = data.one("v")
                self.samples = {at: it for at, it in self.samples.items() if at >= before}
            case 4:
                last, count = data.take("qQ"), data.one("H")
                self.samples.update([*gorilla(Bits(data.read()), count), last])
            case 5:
                encoding, count = data.take("BH")
                self.samples.update({1: gorilla, 2: decimal}[encoding](Bits(data.read()), count))

    def items(self) -> list[Any]:
        """The dump of a compressed series whose rules are older than its samples."""
        retention, size, policy, _, ignored_time, ignored_value = self.options
        last = max(self.samples)
        kept = sorted(it for it in self.samples.items() if last - it[0] <= (retention or last))
        items = [b"", retention, size, 2, last, double(kept[-1][1]), len(kept), policy]
        items += [len(self.source), *self.source, ignored_time, double(ignored_value)]
        items += [len(self.labels), *(it for pair in self.labels for it in pair), len(self.rules)]
        for destination, function, duration, alignment in self.rules:
            assert function == SUM
            start = last - (last - alignment) % duration
            total = sum(double(value) for time, value in kept if time >= start)
            items += [destination, duration, alignment, function, start, 1, total]
        chunks = []
        while kept:
            chunks.append(take_chunk(kept, size))
        return [*items, len(chunks), *(it for chunk in chunks for it in chunk)]
