"""The curves of hnswlib, faiss and Redis's vector sets. Their indexes are built once and kept."""

import faiss
import hnswlib
import numpy as np
from common import Array, Data, K, curve, server

EFFORTS = (10, 16, 24, 36, 54, 80, 120, 180, 270, 400, 600, 900)


def of_hnswlib(data: Data) -> list[tuple[float, float]]:
    path = data.directory / f"{data.name}.hnswlib"
    index = hnswlib.Index("l2", data.dimensions)
    index.set_num_threads(1)
    if path.exists():
        index.load_index(str(path))
    else:
        index.init_index(len(data.base), M=16, ef_construction=200)
        index.add_items(data.base)
        index.save_index(str(path))

    def search(effort: int) -> Array:
        index.set_ef(effort)
        return index.knn_query(data.queries, K)[0]

    return curve(data, EFFORTS, search)


def of_faiss(data: Data) -> list[tuple[float, float]]:
    """Inverted lists of 4-bit product codes, with an exact second pass."""
    faiss.omp_set_num_threads(1)
    path, lists = data.directory / f"{data.name}.faiss", 2 * int(len(data.base) ** 0.5)
    if not path.exists():
        index = faiss.index_factory(
            data.dimensions, f"IVF{lists},PQ{data.dimensions // 2}x4fs,RFlat"
        )
        index.train(data.base[: 50 * lists])
        index.add(data.base)
        faiss.write_index(index, str(path))
    index = faiss.read_index(str(path))
    index.k_factor = 5

    def search(effort: int) -> Array:
        faiss.extract_index_ivf(index).nprobe = effort
        return [index.search(query[np.newaxis], K)[1][0] for query in data.queries]

    return curve(data, (4, 6, *EFFORTS), search)


def of_redis(data: Data, program: str) -> tuple[list[tuple[float, float]], float]:
    """With default settings. Also returns the microseconds of CPU an insert. Cosine only."""
    with server(program, data.directory / f"{data.name}.redis", "--save 86400 1") as peer:
        if not peer.ask("EXISTS cost"):
            peer.pipe(("VADD", "v", "FP32", it.tobytes(), n) for n, it in enumerate(data.base))
            peer.ask(f"SET cost {1e6 * peer.cpu_seconds() / len(data.base)}")
            peer.ask("SAVE")
        peer.client.execute_command("CONFIG", "SET", "save", "")

        def search(effort: int) -> Array:
            options = ("COUNT", K, "EF", effort, "NOTHREAD")
            return peer.pipe(("VSIM", "v", "FP32", it.tobytes(), *options) for it in data.queries)

        return curve(data, EFFORTS, search, peer.cpu_seconds), float(peer.ask("GET cost"))
