"""Time and peak memory of each file reader: `python -m experiments.bench.readers [--rounds 3]`.

Each reader gets generated files of two sizes, the larger with ten times the examples. A measurement
opens the data set and reads one batch, in a fresh process that has already imported everything.
The sizes take turns, and the figures are medians. Time is the CPU time of all threads. Memory is
the growth of the process's peak resident set, so it includes library code on its first use.
"""

import argparse
import gzip
import io
import json
import multiprocessing
import resource
import statistics
import struct
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet
from PIL import Image
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from jaxdist.cli.arguments import POSITIVE
from jaxdist.data import DATASETS

FACTORS = (1, 10)
PRELOADED = [
    *("experiments.bench.common", "jaxdist.cli.arguments", "rich.console", "rich.table"),
    *("PIL.Image", "pyarrow.compute", "pyarrow.csv", "pyarrow.parquet", "sklearn.datasets"),
]
"""Imported once, by the server from which the measuring processes are forked."""

Options = dict[str, Any]
RNG = np.random.default_rng(0)


def tokens(folder: Path, count: int) -> Options:
    for number in range(count // 10**6):
        RNG.integers(50_257, size=10**6, dtype=np.uint16).tofile(folder / f"{number}.bin")
    return {"path": folder}


def text(folder: Path, count: int) -> Options:
    (folder / "corpus").write_bytes(b"Words of a line.\n" * (count // 17))
    return {"path": folder / "corpus"}


def json_lines(folder: Path, count: int) -> Options:
    line = json.dumps({"text": "Words of a document. " * 25}) + "\n"
    (folder / "corpus").write_bytes(gzip.compress(line.encode() * count, 1))
    return {"path": folder / "corpus"}


def letor(folder: Path, count: int) -> Options:
    features = " ".join(f"{i}:{value:.4f}" for i, value in enumerate(RNG.random(10), 1))
    for part, lines in (("train", count), ("test", 20)):
        with (folder / f"{part}.txt").open("w") as file:
            file.writelines(f"{i % 5} qid:{i // 20} {features}\n" for i in range(lines))
    return {"path": folder}


def _columns(count: int) -> pa.Table:
    features = {f"x{i}": RNG.normal(size=count).round(4) for i in range(10)}
    return pa.table(features | {"y": np.arange(count) % 3})


def csv(folder: Path, count: int) -> Options:
    with (folder / "table.csv").open("wb") as file:
        pyarrow.csv.write_csv(_columns(count), file)
    return {"path": folder / "table.csv", "label": "y"}


def parquet(folder: Path, count: int) -> Options:
    with (folder / "table.parquet").open("wb") as file:
        pyarrow.parquet.write_table(_columns(count), file)
    return {"path": folder / "table.parquet", "label": "y"}


def _pixels(*shape: int) -> np.ndarray:
    return RNG.integers(256, size=shape, dtype=np.uint8)


def _copies(folder: Path, count: int, test: str, ending: str, stored: bytes) -> None:
    """Writes a file `count` times for training and twice for testing, in two class folders."""
    for part, number in (("train", count), (test, 2)):
        for label in range(2):
            (folder / part / str(label)).mkdir(parents=True)
        for i in range(number):
            (folder / part / str(i % 2) / f"{i}{ending}").write_bytes(stored)


def image_folder(folder: Path, count: int) -> Options:
    Image.fromarray(_pixels(32, 32, 3)).save(stream := io.BytesIO(), "JPEG")
    _copies(folder, count, "val", ".jpg", stream.getvalue())
    return {"path": folder, "size": 32}


def image_table(folder: Path, count: int) -> Options:
    options = image_folder(folder, count)
    for part, number in (("train", count), ("val", 2)):
        rows = "".join(f"{i % 2}/{i}.jpg,{i % 2}\n" for i in range(number))
        (folder / part / "labels.csv").write_text(f"file,kind\n{rows}")
    return options | {"classes": ("kind",)}


def clip_folder(folder: Path, count: int) -> Options:
    np.save(stream := io.BytesIO(), _pixels(4, 16, 16, 3))
    _copies(folder, count, "test", ".npy", stream.getvalue())
    return {"path": folder}


def npz(folder: Path, count: int) -> Options:
    x, y = _pixels(count, 28, 28), np.arange(count) % 10
    np.savez(folder / "images.npz", x_train=x, y_train=y, x_test=x[:10], y_test=y[:10])
    return {"path": folder / "images.npz"}


def idx(folder: Path, count: int) -> Options:
    for part, number in (("train", count), ("t10k", 10)):
        labels = (np.arange(number) % 10).astype(np.uint8)
        for kind, x in (("images", _pixels(number, 28, 28)), ("labels", labels)):
            header = struct.pack(f">4B{x.ndim}i", 0, 0, 8, x.ndim, *x.shape)
            (folder / f"{part}-{kind}-idx{x.ndim}-ubyte").write_bytes(header + x.tobytes())
    return {"path": folder}


def leaf(folder: Path, count: int) -> Options:
    examples = {"x": RNG.random((20, 10)).round(4).tolist(), "y": [0, 1] * 10}
    for part, users in (("train", count // 20), ("test", 1)):
        names = [f"user{i}" for i in range(users)]
        content = {"users": names, "user_data": dict.fromkeys(names, examples)}
        (folder / part).mkdir()
        (folder / part / "all.json").write_text(json.dumps(content))
    return {"path": folder}


CASES: dict[str, tuple[str, Callable[[Path, int], Options], int, str]] = {
    "tokens": ("tokens", tokens, 5_000_000, "tokens"),
    "text": ("text", text, 5_000_000, "bytes"),
    "text_jsonl_gz": ("text", json_lines, 10_000, "documents"),
    "letor": ("letor", letor, 20_000, "lines"),
    "table_csv": ("table", csv, 20_000, "rows"),
    "table_parquet": ("table", parquet, 20_000, "rows"),
    "image_folder": ("image_folder", image_folder, 1_000, "images"),
    "image_table": ("image_table", image_table, 300, "images"),
    "clip_folder": ("clip_folder", clip_folder, 300, "clips"),
    "npz": ("npz", npz, 5_000, "images"),
    "idx": ("idx", idx, 5_000, "images"),
    "leaf": ("leaf", leaf, 10_000, "examples"),
}
"""The reader, what writes its input and returns its options, and the smaller input's size."""


def measure(reader: str, options: Options) -> tuple[float, float]:
    """The CPU seconds and MB that it takes to open a data set and read a batch."""
    peak = lambda: resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1e3
    before, began = peak(), time.process_time()
    DATASETS[reader](**options).train[np.arange(32)]
    return time.process_time() - began, peak() - before


def compare(name: str, rounds: int, pool: ProcessPoolExecutor) -> list[tuple[float, float]]:
    """The median seconds and MB of a case, for each of `FACTORS`."""
    reader, write, count, _ = CASES[name]
    memory: dict[str, list[float]] = {str(factor): [] for factor in FACTORS}
    with tempfile.TemporaryDirectory(prefix="readers_") as scratch:

        def side(factor: str) -> Callable[[int], float]:
            (folder := Path(scratch, factor)).mkdir()
            options = write(folder, count * int(factor))

            def run(_: int) -> float:
                seconds, megabytes = pool.submit(measure, reader, options).result()
                memory[factor].append(megabytes)
                return seconds

            return run

        taken = common.interleave({factor: side(factor) for factor in memory}, 1, rounds)
    return [(statistics.median(taken[f]), statistics.median(memory[f])) for f in memory]


def main(argv: Sequence[str] | None = None) -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--readers", nargs="+", choices=CASES, default=[*CASES], metavar="NAME")
    parser.add_argument("--rounds", type=POSITIVE, default=3)
    args = parser.parse_args(argv)
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(PRELOADED)
    table = Table("reader", "1x", "CPU seconds", "at 10x", "ratio", "MB", "at 10x", box=None)
    found = {}
    with ProcessPoolExecutor(1, context, max_tasks_per_child=1) as pool:
        for name in args.readers:
            (short, small), (long, large) = compare(name, args.rounds, pool)
            size = "{:,} {}".format(*CASES[name][2:])
            times = f"{short:.3f}", f"{long:.3f}", f"{long / short:.1f}"
            table.add_row(name, size, *times, f"{small:.0f}", f"{large:.0f}")
            found[name] = (
                f"{size}: {short:.3f} s, {small:.0f} MB; ten times as many: {long:.3f} s "
                f"({long / short:.1f}x), {large:.0f} MB"
            )
    Console(soft_wrap=True, highlight=False).print(table)
    common.finish("readers", **found)


if __name__ == "__main__":
    main()
