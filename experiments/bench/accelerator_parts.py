"""What `experiments.bench.accelerator` measures."""

import contextlib
import dataclasses
import functools
import json
import math
import statistics
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from experiments.bench import common, diloco, lpf, matmuls, models
from experiments.bench.torch_steps import TorchSteps
from jaxdist import Workers, rules, sharpness
from jaxdist.config import build
from jaxdist.data import Dataset, TokenSource, digits, normalize
from jaxdist.models import MODELS, PRECISIONS
from jaxdist.steps import at_step
from jaxdist.tasks import classification, language_model
from jaxdist.training import Run, train
from jaxdist.training.state import initial_model

PARTS = ("sync", "workers", "flatness", "hessian", "resnet18", "transformer", "models", "diloco")
TF32_APART = 0.2  # between two gradients whose products round their factors to 10 bits
PRODUCTS = 20
SAME, APART = 2, 0.1  # steps after which both sides' losses agree, and to what part of them
W, PERIOD = common.WORKERS, common.PERIOD

Side = Callable[[int], float]


@dataclasses.dataclass(frozen=True)
class Size:
    """How large it all is: on a GPU of 16 GB, three fifths of them JAX's, everything fits.

    Attributes:
        seconds: that a round of one side takes, at least about.
        rounds: how often all sides are timed.
        layers: dense layers of the model that is synchronised, each `[width, width]` and a bias.
        width: of these.
        small: the network of the flatness and Hessian parts, one of `lpf.DATA`.
        batch: the most examples in one; those of ResNet-18 and of the Hessian.
        channels: of ResNet-18's first stage.
        tokens: (sequences, their length, vocabulary) in a batch of the Transformer.
        transformer: its options.
        compiled: whether PyTorch's steps are compiled as well.
        tiny: whether the workloads of `models` and `diloco` are tiny.
    """

    seconds: float
    rounds: int
    layers: int
    width: int
    small: str
    batch: int
    channels: int
    tokens: tuple[int, int, int]
    transformer: Mapping[str, int]
    compiled: bool
    tiny: bool


FULL = Size(
    seconds=0.2,
    rounds=5,
    layers=16,
    width=1024,
    small="resnet20",
    batch=256,
    channels=64,
    tokens=(8, 512, 8192),
    transformer={"width": 768, "depth": 8, "heads": 12},
    compiled=True,
    tiny=False,
)
TINY = Size(
    seconds=0.0,
    rounds=1,
    layers=1,
    width=8,
    small="lenet5",
    batch=8,
    channels=16,
    tokens=(2, 8, 16),
    transformer={"width": 8, "depth": 1, "heads": 2},
    compiled=False,
    tiny=True,
)


class Bench:
    """The measurements, and what came of them.

    Attributes:
        rows: for each name "ms", "ratio" (the median over the rounds), "lowest", "highest", "of".
        left_out: why something is missing, by name.
        facts: what else is known, as the bandwidth.
    """

    def __init__(self, size: Size):
        self.size = size
        self.rows: dict[str, dict[str, Any]] = {}
        self.left_out: dict[str, str] = {}
        self.facts: dict[str, Any] = {}

    def plan(
        self, parts: Sequence[str], of_rules: Sequence[str]
    ) -> Iterator[tuple[str, str, Callable[[], None]]]:
        """The part, the name and the function of each measurement."""
        for part in parts:
            if part == "sync":
                for rule in of_rules:
                    yield part, f"sync {rule}", partial(self.sync, rule)
            elif part in ("resnet18", "transformer"):
                for precision in reversed(PRECISIONS):
                    yield part, f"{part} {precision}", partial(self.model, part, precision)
            elif part == "models":
                for name in models.WORKLOADS:
                    yield part, name, partial(self.workload, name)
            else:
                yield part, part, getattr(self, part)

    def sync(self, rule: str) -> None:
        """A rule's sync against reading and writing the parameters."""
        program, own = syncing(rule, self.size)
        before, own = own, program(jax.tree.map(jnp.copy, own))  # which it takes
        differ = jax.jit(partial(jax.tree.map, lambda a, b: (a != b).any()))
        changed = jax.tree.leaves(jax.device_get(differ(before, own)))
        bytes_changed = sum(
            x.nbytes for x, yes in zip(jax.tree.leaves(own), changed, strict=True) if yes
        )
        del before
        flat = jnp.ones(sum(x.size for x in jax.tree.leaves(own[0])))
        negate = jax.jit(jnp.negative, donate_argnums=0)
        taken = self._time(
            {"copy": common.repeated(negate, flat), "sync": common.repeated(program, own)}
        )
        bandwidth = 2 * flat.size * flat.dtype.itemsize / statistics.median(taken["copy"])
        self.facts.setdefault("gigabytes_per_second", round(bandwidth / 1e9, 3))
        share = bytes_changed / (flat.size * flat.dtype.itemsize)
        ratios = [share * a / b for a, b in zip(taken["copy"], taken["sync"], strict=True)]
        self._add(f"sync {rule}", taken["sync"], ratios, "the bandwidth")

    def workers(self) -> None:
        """Several workers on one device against as many steps of one."""
        device = jax.devices()[:1]
        run = lambda num, local: self._stepper(
            common.cnn_run("none", Workers.create(num, devices=device), local)
        )
        one = run(1, "vmap")
        sides = {f"{W} workers, {local}": run(W, local) for local in ("vmap", "unroll")}
        self._compare({f"{W} single steps": lambda steps: one(W * steps)} | sides)

    def flatness(self) -> None:
        """Steps of LPF-SGD and SAM against SGD's."""
        run = partial(lpf.make_run, self.size.small)
        self._compare(
            {
                f"{self.size.small} {name}": self._stepper(run(lpf.GRADIENTS[name]))
                for name in ("sgd", "lpf", "sam")
            }
        )

    def hessian(self) -> None:
        """A product with the Hessian against a gradient."""
        dataset = digits(**lpf.DATA[self.size.small])
        images, labels = dataset.train[np.arange(self.size.batch)]
        images = normalize(images, dataset.mean, dataset.std)
        model = MODELS[self.size.small](dataset.input_shape, dataset.num_classes)
        params, state = model.init(jax.random.key(0))
        problem = sharpness.Problem.of(model, state)
        data = jax.device_put(sharpness.batches((images, labels), self.size.batch))
        batch = jax.tree.map(lambda x: x[0], data[0])
        gradient = jax.jit(jax.grad(lambda params, batch: problem(params, batch)))
        key = jax.random.key(1)
        trace = partial(sharpness.trace, problem, params, key=key, data=data, num_samples=PRODUCTS)
        gradients = common.repeated(lambda _: gradient(params, batch), None)
        self._compare(
            {
                f"{PRODUCTS} gradients": lambda steps: gradients(PRODUCTS * steps),
                f"{PRODUCTS} Hessian products": common.repeated(lambda _: trace().value, None),
            }
        )

    def model(self, name: str, precision: str) -> None:
        """A training step against PyTorch's."""
        model, dataset, batch, task = _subject(name, self.size)
        if (dtype := PRECISIONS[precision]) is not None:
            model = model.computing(dtype)
        ours = common.Stepper(common.single_run(model, dataset, batch, task=task), warm_up=0)
        theirs = self._in_torch(name, precision, ours)
        label, sides = f"{name} {precision}", {}
        with contextlib.ExitStack() as stack:
            try:
                torch = stack.enter_context(theirs())
            except ValueError as missing:
                self.left_out["PyTorch"] = str(missing)
            else:
                self.facts["torch"] = torch.version
                ours(SAME), torch.steps(SAME)
                losses = [float(ours.loss[0]), torch.loss()]
                self.facts.setdefault("losses", {})[label] = losses
                if not math.isclose(*losses, rel_tol=APART):
                    raise ValueError(f"{label}: after {SAME} steps the losses are {losses}")
                sides[f"{label}, PyTorch"] = torch.steps
                if self.size.compiled and (why := torch.cannot_compile()):
                    self.left_out[f"{label}, torch.compile"] = why
                elif self.size.compiled:
                    sides[f"{label}, torch.compile"] = partial(torch.steps, compiled=True)
            self._compare({f"{label}, ours": ours} | sides)

    def workload(self, name: str) -> None:
        """A workload of the benchmark `models` on one device, against its limit and PyTorch."""
        workload, device = models.WORKLOADS[name], jax.devices()[:1]
        subject = models.Subject(workload.tiny() if self.size.tiny else workload)
        ours, result = subject.ours(device)
        sides = {f"{name}, ours": ours, f"{name}, matmuls": matmuls.limit(subject.flops, device)}
        with contextlib.ExitStack() as stack:
            try:
                torch = stack.enter_context(subject.in_torch(_torch_device()))
            except ValueError as missing:
                self.left_out["PyTorch"] = str(missing)
            else:
                self.facts["torch"] = torch.version
                sides[f"{name}, PyTorch"] = theirs = subject.theirs(torch)
                theirs(1)
                tolerance = workload.tolerance if _torch_device() == "cpu" else TF32_APART
                difference = models.check_same(result, torch.result(), tolerance)
                self.facts.setdefault("differences", {})[name] = f"{difference:.1e}"
            self._compare(sides)

    def diloco(self) -> None:
        """The whole trainer of the benchmark `diloco` in this process, against its limit."""
        workload = diloco.WORKLOAD.tiny() if self.size.tiny else diloco.WORKLOAD
        devices = jax.devices()[: diloco.WORKERS]
        with tempfile.TemporaryDirectory(prefix="bench_diloco_") as name:
            diloco.write_tokens(folder := Path(name), workload)
            periods = 1 + 4 * self.size.rounds
            run = build(diloco.configuration(folder, workload, PERIOD, periods), devices=devices)
            train(run, folder / "run", progress=False)
            lines = (folder / "run" / "metrics.jsonl").read_text().splitlines()
        timed = [line for line in map(json.loads, lines) if line.get("tokens_per_second")][1:]
        seconds = [1 / line["steps_per_second"] for line in timed]
        self.facts["diloco"] = {
            key: statistics.median(line[key] for line in timed)
            for key in ("tokens_per_second", "mfu")
            if key in timed[0]
        }
        flops = matmuls.transformer_gradient(common.named(initial_model(run)[0]), *workload.batch)
        limit = self._time({"limit": matmuls.limit(flops, devices)})["limit"]
        self._add("diloco, ours", seconds, None, "")
        ratios = [each / statistics.median(seconds) for each in limit]
        self._add("diloco, matmuls", limit, ratios, "diloco, ours")

    def _in_torch(self, name: str, precision: str, ours: common.Stepper) -> Callable:
        x, y = (part[:, 0] for part in ours.data())
        heads = {"heads": self.size.transformer["heads"]} if name == "transformer" else {}
        arrays = ours.weights()[0] | ours.statistics()
        setting = {"device": _torch_device(), "precision": precision, **common.SGD, **heads}
        return partial(TorchSteps, name, arrays, x, y, **setting)

    def _stepper(self, run: Run) -> common.Stepper:
        batch = min(run.batch_size, self.size.batch)
        return common.Stepper(dataclasses.replace(run, batch_size=batch), warm_up=0)

    def _compare(self, sides: Mapping[str, Side]) -> None:
        """Rows of all sides, each over the first."""
        taken = self._time(sides)
        first, *_ = taken
        for name, seconds in taken.items():
            ratios = [a / b for a, b in zip(seconds, taken[first], strict=True)]
            self._add(name, seconds, ratios if name != first else None, first)

    def _time(self, sides: Mapping[str, Side]) -> dict[str, list[float]]:
        """The seconds of a step of each side in each round."""
        for side in sides.values():
            side(1)  # compiles, chooses algorithms, fills the allocator's pools
        steps = dict.fromkeys(sides, 1)
        if self.size.seconds:
            each = {name: min(side(4), side(4)) / 4 for name, side in sides.items()}
            steps = {name: math.ceil(self.size.seconds / t) for name, t in each.items()}
        several = {name: partial(_a_step, side, steps[name]) for name, side in sides.items()}
        return common.interleave(several, 1, self.size.rounds)

    def _add(
        self, name: str, seconds: Sequence[float], ratios: Sequence[float] | None, of: str
    ) -> None:
        found = (statistics.median(ratios), min(ratios), max(ratios)) if ratios else (None,) * 3
        rounded = [None if x is None else round(x, 3) for x in found]
        self.rows[name] = {
            "ms": round(1e3 * statistics.median(seconds), 4),
            **dict(zip(("ratio", "lowest", "highest"), rounded, strict=True)),
            "of": of if ratios else None,
        }


def syncing(rule: str, size: Size) -> tuple[Callable, Any]:
    """`program(own) -> own` of all that a rule does besides local steps in a period, and its start.

    Of rules without a period, that is one step. `own` is (parameters, state) of all workers, whose
    memory the results take.
    """
    workers = Workers.create(W, devices=jax.devices()[:1])
    chosen, hyper = rules.row(rule), common.RULES[rule]
    tx = chosen(workers.axis, **hyper)
    steps = range(PERIOD, 2 * PERIOD) if "period" in hyper else [2 * PERIOD - 1]

    def one(start, own, loss):
        x, state = own
        for step in steps:
            extra = {"step": start + step, "value": loss, "grad": x, "probe_grad": x}
            with at_step(step):  # so there are no branches
                if chosen.first:  # it averages gradients, which are as large
                    x, state = tx.update(x, state, x, **extra)
                else:
                    x, state = rules.communicate(tx, state, x, **extra)
        return start, (x, state)

    x = workers.put(parameters(size.layers, size.width))
    state = jax.jit(jax.vmap(lambda x: tx.init(jax.tree.map(jnp.zeros_like, x))))(x)
    compiled = workers.spmd(one, donate_argnums=1)
    shared, loss = workers.put_shared(jnp.int32(0)), workers.put(jnp.arange(W, dtype=jnp.float32))
    return lambda own: compiled(shared, own, loss)[1], (x, workers.put(state))


@functools.cache
def parameters(layers: int, width: int) -> dict[str, dict[str, np.ndarray]]:
    """Other parameters for each worker: those of dense layers."""
    rng = np.random.default_rng(0)
    draw = lambda *shape: rng.standard_normal((W, *shape), np.float32)
    return {f"layer{i}": {"kernel": draw(width, width), "bias": draw(width)} for i in range(layers)}


def _torch_device() -> str:
    """Where PyTorch must run to be compared. On a TPU host it finds no CUDA, and is left out."""
    return "cpu" if jax.default_backend() == "cpu" else "cuda"


def _a_step(side: Side, steps: int, times: int) -> float:
    return side(steps * times) / steps


def _subject(name: str, size: Size) -> tuple:
    """The model, its data, the examples in a batch and the task."""
    if name == "resnet18":
        dataset = digits(size=32, channels=3)
        model = MODELS[name](dataset.input_shape, dataset.num_classes, width=size.channels)
        return model, dataset, size.batch, classification
    batch, length, vocabulary = size.tokens
    tokens = np.random.default_rng(0).integers(vocabulary, size=(8 * batch, length + 1))
    source = TokenSource(tokens.astype(np.uint16))
    dataset = Dataset(source, source, input_shape=(length,), num_classes=vocabulary)
    model = MODELS[name](dataset.input_shape, vocabulary, **size.transformer)
    return model, dataset, batch, language_model
