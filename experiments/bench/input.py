"""Images a second from JPEGs: `python -m experiments.bench.input [--pairs 5] [--batches 16]`.

`ratio`: images a second that our reading ahead decodes, crops at random, resizes to 224 x 224 and
puts on the device, over those of the best plain loader here: `grain` or (if there is one) PyTorch's
`DataLoader`, in threads or processes, with the usual lines of Pillow. `ratio_of_loaders` gives all
of them our decoder, so that only the loaders differ. `cpu_ms_an_image` is what an image costs,
whoever else is on the machine: on cores of one's own, images a second are the cores over that. All
take turns, on as many processes as there are cores, from a folder of photos that is made of the two
that scikit-learn brings.

Then the trainer on the same folder, with a step that takes longer than its batch (ResNet-18), and
with one that does not (a small CNN): `waits` is the share of the time between two steps in which
the next batch was waited for and nothing else was under way, and `trace` what a profile of steps
says: how long the loop waited, and how much of the reading was done while steps were under way.
`--picture FILE` draws that trace.
"""

import argparse
import contextlib
import gzip
import importlib.metadata
import importlib.util
import itertools
import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import jax
import numpy as np
import optax
from PIL import Image
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from jaxdist import Workers, cli
from jaxdist.cli.arguments import POSITIVE
from jaxdist.data import Dataset, Loader, Sampler, image_folder, shards
from jaxdist.data.ahead import Ahead, Processes, import_grain
from jaxdist.data.images import Fit, crop_box
from jaxdist.models import MODELS
from jaxdist.tasks import classification
from jaxdist.training import Run, record, train
from jaxdist.training.ways import EveryStep
from jaxdist.workers import force_host_devices

SIZE, BATCH, PHOTOS = 224, 64, 512
CORES = len(os.sched_getaffinity(0))
LEAST = 0.08  # of the area
FIT = Fit(3, SIZE, random_crop=LEAST)
MODELS_OF_STEPS = {
    "resnet18": {"stem": "imagenet"},
    "cnn": {},
}


def main() -> None:
    """Times the loaders, then the steps."""
    parser = argparse.ArgumentParser(
        prog="python -m experiments.bench.input",
        description="Images a second from JPEGs, over plain grain's and PyTorch's; waiting steps.",
    )
    parser.add_argument("--pairs", type=POSITIVE, default=5, help="how often each is timed")
    parser.add_argument("--batches", type=POSITIVE, default=16, help="batches of each timing")
    parser.add_argument("--steps", type=POSITIVE, default=16, help="steps of the trainer")
    parser.add_argument("--picture", type=Path, help="draw the trace into this file")
    args = parser.parse_args()
    with cli.clean_errors(traceback=False), tempfile.TemporaryDirectory("_photos") as folder:
        jax.config.update("jax_platforms", "cpu")
        force_host_devices(1)
        write_photos(Path(folder))
        dataset = image_folder(path=folder, size=SIZE, random_crop=LEAST)
        rates = loaders(dataset, args.pairs, args.batches)
        steps = {name: waits(name, dataset, args.steps) for name in MODELS_OF_STEPS}
        table = Table("model", "ms a step", "ms waited", "share", box=None)
        for name, each in steps.items():
            table.add_row(name, *map(str, (each["ms"], each["ms_waited"], each["waits"])))
        Console(soft_wrap=True, highlight=False).print(table)
        if args.picture is not None:
            draw(steps["resnet18"].pop("spans"), args.picture)
        for each in steps.values():
            each.pop("spans", None)
        versions = {
            name: importlib.metadata.version(name)
            for name in ("grain", "pillow", "torch")
            if importlib.util.find_spec(name if name != "pillow" else "PIL")
        }
        common.finish("input", **rates, steps=steps, versions=versions)


def write_photos(root: Path) -> None:
    """Writes `PHOTOS` JPEGs of 500 x 375, parts of two real ones, as ImageNet's in size."""
    from sklearn.datasets import load_sample_images

    rng = np.random.default_rng(0)
    photos = [Image.fromarray(image) for image in load_sample_images().images]
    for part, number in {"train": PHOTOS, "val": 16}.items():
        for i in range(number):
            photo, share = photos[i % 2], rng.uniform(0.6, 1)
            w, h = share * photo.width, share * photo.height
            left, top = rng.uniform(0, photo.width - w), rng.uniform(0, photo.height - h)
            folder = root / part / ("china", "flower")[i % 2]
            folder.mkdir(parents=True, exist_ok=True)
            image = photo.resize(
                (500, 375), Image.Resampling.BICUBIC, (left, top, left + w, top + h)
            )
            image.save(folder / f"{i}.jpg", quality=90)


# Loaders ------------------------------------------------------------------------------------------


class Plain:
    """An image as the usual lines of Pillow make it, or as our decoder does; for other loaders."""

    def __init__(self, files: list[str], ours: bool):
        self.files, self.ours = files, ours

    def __len__(self) -> int:
        return 10**6

    def __getitem__(self, i: int) -> np.ndarray:
        file, draws = self.files[i % len(self.files)], np.random.default_rng(i).random(FIT.draws)
        if self.ours:
            return FIT(Path(file).read_bytes(), draws)
        image = Image.open(file).convert("RGB")
        box = crop_box(*image.size, draws, LEAST)
        return np.asarray(image.resize((SIZE, SIZE), Image.Resampling.BILINEAR, box=box))


def grain_side(plain: Plain, processes: int) -> Iterator[Any]:
    """Batches of grain, as its guides write it."""
    grain = import_grain()
    images = grain.MapDataset.range(len(plain)).map(plain.__getitem__)
    if processes:
        read = grain.ReadOptions(num_threads=1, prefetch_buffer_size=BATCH)
        options = grain.MultiprocessingOptions(num_workers=processes, per_worker_buffer_size=2)
        batches = images.batch(BATCH).to_iter_dataset(read).mp_prefetch(options)
    else:
        read = grain.ReadOptions(num_threads=16, prefetch_buffer_size=2 * BATCH)
        batches = images.to_iter_dataset(read).batch(BATCH)
    with contextlib.closing(iter(batches)) as iterator:
        yield from iterator


def torch_side(plain: Plain) -> Iterator[Any]:
    """Batches of PyTorch's loader, in as many processes as there are cores."""
    from torch.utils import data

    options = {"num_workers": CORES, "prefetch_factor": 2, "multiprocessing_context": "spawn"}
    yield from data.DataLoader(plain, BATCH, **options)


def our_side(dataset: Dataset, processes: int) -> Iterator[Any]:
    """Batches of ours, which are on the device when they come."""
    source = dataset.train
    sampler = Sampler(shards.iid(source, 1, seed=0), BATCH, seed=0)
    load = Loader(source, sampler, jax.sharding.SingleDeviceSharding(jax.devices()[0]))
    with contextlib.ExitStack() as stack:
        read: Callable[[int], Any] = load.read
        if processes:
            read = stack.enter_context(contextlib.closing(Processes(load.read, processes)))
        ahead = Ahead(lambda step: load.put(read(step)), 2)
        with contextlib.closing(ahead):
            for step in itertools.count():
                yield jax.block_until_ready(ahead(step, by=1))


def loaders(dataset: Dataset, pairs: int, batches: int) -> dict[str, Any]:
    """Times all loaders in turn; prints the table and returns the figures."""
    files = [str(dataset.train.file(i)) for i in range(len(dataset.train))]
    plain, same = Plain(files, False), Plain(files, True)
    made: dict[str, Callable[[], Iterator[Any]]] = {
        "ours, threads": lambda: our_side(dataset, 0),
        "ours, processes": lambda: our_side(dataset, CORES),
        "grain, threads": lambda: grain_side(plain, 0),
        "grain, processes": lambda: grain_side(plain, CORES),
        "grain, processes, our decoder": lambda: grain_side(same, CORES),
    }
    if importlib.util.find_spec("torch") is not None:
        made["torch, processes"] = lambda: torch_side(plain)
        made["torch, processes, our decoder"] = lambda: torch_side(same)
    sides = {name: Side(make) for name, make in made.items()}
    taken = common.interleave(sides, batches, pairs)
    rates = {name: [batches * BATCH / s for s in each] for name, each in taken.items()}
    median = {name: statistics.median(each) for name, each in rates.items()}
    cpu = {name: [1e3 * s / (batches * BATCH) for s in side.cpu] for name, side in sides.items()}
    table = Table("loader", "images/s", "lowest", "highest", "CPU ms an image", box=None)
    for name, each in rates.items():
        shown = [f"{x:.0f}" for x in (median[name], min(each), max(each))]
        table.add_row(name, *shown, f"{statistics.median(cpu[name]):.2f}")
    Console(soft_wrap=True, highlight=False).print(table)
    best = lambda names: max(names, key=median.__getitem__)
    ours = best([name for name in rates if name.startswith("ours")])
    theirs = [name for name in rates if not name.startswith("ours")]
    usual = best([name for name in theirs if "our decoder" not in name])
    loader = best([name for name in theirs if "our decoder" in name])
    return {
        "ratio": round(common.ratio(rates[ours], rates[usual]), 3),
        "ratio_of_loaders": round(common.ratio(rates[ours], rates[loader]), 3),
        "over": [usual, loader],
        "cpu_ms_an_image": {name: round(statistics.median(each), 3) for name, each in cpu.items()},
        "images_per_second": {name: [round(r) for r in each] for name, each in rates.items()},
    }


class Side:
    """A loader that is started for each timing and ended after it, so that none works meanwhile."""

    def __init__(self, make: Callable[[], Iterator[Any]]):
        self._make = make
        self.cpu: list[float] = []
        """Seconds of CPU time that each timing took, of this process and its children."""

    def __call__(self, number: int) -> float:
        """Takes so many batches, after those that its start takes; the seconds that took."""
        with contextlib.closing(self._make()) as batches:
            for _ in range(2 * CORES):
                next(batches)
            began, cpu = time.perf_counter(), cpu_seconds()
            for _ in range(number):
                next(batches)
            self.cpu.append(cpu_seconds() - cpu)
            return time.perf_counter() - began


def cpu_seconds() -> float:
    """The CPU time of this process and of its children that are alive."""
    import psutil

    me = psutil.Process()
    times = [process.cpu_times() for process in (me, *me.children(recursive=True))]
    return sum(each.user + each.system for each in times)


# Steps --------------------------------------------------------------------------------------------


def waits(model: str, dataset: Dataset, steps: int) -> dict[str, Any]:
    """Trains on the folder; what the log and a trace say about waiting."""
    made = MODELS[model](dataset.input_shape, dataset.num_classes, **MODELS_OF_STEPS[model])
    run = Run(
        workers=Workers.create(1),
        task=classification(made, dataset),
        dataset=dataset,
        tx=optax.with_extra_args_support(optax.sgd(0.01, momentum=0.9)),
        rule="none",
        way=EveryStep(),
        shards=shards.iid(dataset.train, 1, seed=0),
        batch_size=16,
        steps=steps,
        eval_every=0,
        checkpoint_every=0,
        log_every=2,
    )
    with tempfile.TemporaryDirectory("_run") as workdir:
        train(run, workdir, progress=False, profile=True)
        text = (Path(workdir) / record.METRICS).read_text()
        (trace,) = Path(workdir).rglob("*.trace.json.gz")
        spans = of_trace(trace)
    lines = [json.loads(line) for line in text.splitlines()]
    rated = [line for line in lines if line.get("steps_per_second")]
    ms = statistics.median(1e3 / line["steps_per_second"] for line in rated)
    waited = statistics.median(1e3 * line["input_wait"] for line in rated)
    total = lambda name: round(sum(end - start for start, end in spans[name]), 1)
    return {
        "ms": round(ms, 1),
        "ms_waited": round(waited, 2),
        "waits": round(waited / ms, 4),
        "trace": {f"ms {name}": total(name) for name in spans},
        "spans": spans,
    }


NAMES = {
    "step": "step",
    "wait for the input": "wait",
    "read the input": "read",
    "put the input on the devices": "put",
}


def of_trace(file: Path) -> dict[str, list[tuple[float, float]]]:
    """The spans of a trace in ms, by what was done, from its first step."""
    events = json.loads(gzip.decompress(file.read_bytes()))["traceEvents"]
    spans: dict[str, list[tuple[float, float]]] = {name: [] for name in NAMES.values()}
    for event in events:
        name = NAMES.get(event.get("name", "").partition("#")[0])
        if name and "dur" in event:
            spans[name].append((event["ts"] / 1e3, (event["ts"] + event["dur"]) / 1e3))
    first = min(start for start, _ in spans["step"])
    return {
        name: sorted((start - first, end - first) for start, end in each)
        for name, each in spans.items()
    }


def draw(spans: dict[str, list[tuple[float, float]]], file: Path) -> None:
    """Draws the spans as a timeline, a row a kind."""
    from matplotlib.figure import Figure

    figure = Figure((8, 2), layout="constrained")
    axes = figure.subplots()
    for row, each in enumerate(spans.values()):
        bars = [(start, max(end - start, 1.0)) for start, end in each]
        axes.broken_barh(bars, (row - 0.4, 0.8), facecolors=f"C{row}", edgecolor="white")
    axes.set_yticks(range(len(spans)), spans)
    axes.invert_yaxis()
    axes.set_xlabel("ms")
    figure.savefig(file, dpi=150)


if __name__ == "__main__":
    main()
