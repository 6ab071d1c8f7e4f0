"""Attacks, explanations and calibration beside others: `python -m experiments.bench.vision`.

The same work on the same network (the CNN on digits of 28 x 28) and images, in turn: PGD-20 by ours
and by foolbox, on PyTorch and on JAX; integrated gradients and SmoothGrad by ours and captum; the
calibration error of 100,000 predictions by ours and torchmetrics. And the gradient of a step that
attacks its images by PGD-10, beside a plain one on the same images, attacked before. What the sides
give must agree. PyTorch has a thread a core, and ours a device a core (`jaxdist.data.shard_batch`);
a further row has ours on one device, where XLA's convolutions take one core.

It needs the extra `bench`, and `pip install foolbox captum torchmetrics`.
"""

import argparse
import functools
import importlib.util
import os
import statistics
import time
from collections.abc import Callable, Mapping
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from experiments.bench.torch_vision import PACKAGES, TorchVision, drawn
from jaxdist import adversarial, cli, explain, stacked
from jaxdist.cli.arguments import POSITIVE
from jaxdist.data import digits, shard_batch
from jaxdist.models import cnn
from jaxdist.tasks import classification
from jaxdist.uncertainty import calibration_error, reliability
from jaxdist.workers import force_host_devices

BATCH, TRAINING = 128, 100
WORK: dict[str, dict[str, Any]] = {
    "pgd": {"epsilon": 0.1, "steps": 20},
    "integrated_gradients": {"steps": 32},
    "smooth_grad": {"samples": 50, "scale": 0.2},
    "calibration": {"examples": 100_000, "bins": 15},
    "adversarial_step": {"epsilon": 0.1, "steps": 10},
}
APART = {
    "pgd": 0.01,
    "integrated_gradients": 2e-3,
    "smooth_grad": 0.05,
    "calibration": 1e-6,
    "adversarial_step": 1e-4,
}
"""How far results may be apart: accuracies, maps and gradients over their largest value, errors.

Maps in float32 are 1.4e-3 from the same in float64, also within PyTorch: a ReLU at 0 is on or off.
The noise of SmoothGrad is another on each side, and the mean map of all images is compared.
"""


def main() -> None:
    """Times all sides in turn; prints the table and the figures."""
    parser = argparse.ArgumentParser(
        prog="python -m experiments.bench.vision",
        description="Time of others over ours, and of a step that attacks over a plain one.",
    )
    parser.add_argument("--rounds", type=POSITIVE, default=5, help="how often all are timed")
    parser.add_argument("--only", nargs="+", choices=[*WORK], default=[*WORK])
    args = parser.parse_args()
    with cli.clean_errors(traceback=False):
        if missing := [name for name in PACKAGES if importlib.util.find_spec(name) is None]:
            raise ValueError(f"{', '.join(missing)}: not installed; pip install them")
        force_host_devices(len(os.sched_getaffinity(0)))
        subject, found = Subject(), {}
        with subject.in_torch() as theirs:
            for name in args.only:
                found[name] = compare(subject.sides(name, theirs), args.rounds, APART[name])
        table = Table("", "side", "ms", "over the first", "apart", box=None)
        for name, sides in found.items():
            for side, row in sides.items():
                table.add_row(name, side, *map(str, row.values()))
        Console(soft_wrap=True, highlight=False).print(table)
        common.finish("vision", batch=BATCH, rounds=args.rounds, **found)


class Trained(common.Stepper):
    """The CNN after some steps, for what is done to one batch of test images."""

    def __init__(self):
        self.data = digits(size=28)
        model = cnn(self.data.input_shape, self.data.num_classes)
        super().__init__(common.single_run(model, self.data, BATCH), TRAINING)
        self.task = classification(model, self.data)
        self.params = jax.device_put(jax.device_get(stacked.unstack(self._state.params)[0]))
        self.view = explain.view(model, self.params, {}, mean=self.data.mean, std=self.data.std)


class Subject:
    """The network and the images on both sides."""

    def __init__(self):
        self.trained = Trained()
        x, self.y = self.trained.data.test[np.arange(BATCH)]
        self.x = x.astype(np.float32) / 255

    def in_torch(self) -> TorchVision:
        """The same in PyTorch."""
        data = self.trained.data
        pixels = {"mean": np.array(data.mean), "std": np.array(data.std)}
        return TorchVision(self.trained.weights()[0] | pixels, self.x, self.y)

    def sides(self, name: str, theirs: TorchVision) -> dict[str, Callable]:
        """What is compared: functions that give a result and the seconds it took."""
        options, view = WORK[name], self.trained.view
        if name == "adversarial_step":
            return self.steps(**options)
        given: tuple[Any, ...] = self.x, self.y
        further: dict[str, Callable] = {}
        if name == "pgd":
            import foolbox

            ball, steps = adversarial.Ball(options["epsilon"]), options["steps"]
            attack = functools.partial(adversarial.pgd, view.scores, ball=ball, steps=steps)
            ours = lambda x, y: view.scores(attack(x, y, start="center")).argmax(-1) == y
            size = 2.5 * ball.radius / steps
            other = foolbox.attacks.LinfPGD(abs_stepsize=size, steps=steps, random_start=False)
            model = foolbox.JAXModel(view.scores, (0, 1))
            on_jax = lambda x, y: ~other(model, x, y, epsilons=ball.radius)[2]
            further["foolbox on JAX"] = functools.partial(timed, on_jax, *shard_batch(given))
        elif name == "calibration":
            given = drawn(options["examples"])
            ours = lambda p, y: calibration_error(reliability(p, y, bins=options["bins"]))
        elif name == "smooth_grad":
            explainer, key = explain.smooth_grad(**options), jax.random.key(0)
            ours = lambda x, y: explainer(view, x, y, key=key).mean(0)
        else:
            explainer = explain.integrated_gradients(**options, signed=True)
            ours = lambda x, y: explainer(view, x, y)
        program = jax.jit(ours)
        return {
            "ours": functools.partial(timed, lambda: program(*shard_batch(given))),
            "ours on one device": functools.partial(timed, program, *given),
            "PyTorch": functools.partial(theirs.take, name, **options),
            **further,
        }

    def steps(self, **options: Any) -> dict[str, Callable]:
        """The gradient at images that are attacked already, and one that attacks them itself."""
        task, params, key = self.trained.task, self.trained.params, jax.random.key(0)
        against = functools.partial(adversarial.objectives.pgd, **options)
        handed_on = against(task._replace(loss=lambda params, state, batch, key: batch)).loss
        images = 255 * self.x, self.y
        attacked = jax.jit(handed_on)(params, {}, images, key)

        def of(task, batch):
            slope = jax.grad(lambda params, batch: task.loss(params, {}, batch, key)[0])
            flat = lambda *given: jnp.concatenate([*map(jnp.ravel, jax.tree.leaves(slope(*given)))])
            return functools.partial(
                timed, jax.jit(lambda *given: flat(*given)[None]), params, batch
            )

        return {"plain": of(task, attacked), "PGD": of(against(task), images)}


def timed(program: Callable, *given: Any) -> tuple[np.ndarray, float]:
    """What a program gives, and the seconds that it took."""
    began = time.perf_counter()
    result = jax.block_until_ready(program(*given))
    return np.asarray(result), time.perf_counter() - began


def compare(sides: Mapping[str, Callable], rounds: int, most: float) -> dict[str, dict[str, Any]]:
    """Checks that all sides agree, then times them in turn.

    Raises:
        ValueError: if a result is farther from the first than `most`.
    """
    results = {name: side()[0].astype(float) for name, side in sides.items()}  # compiles
    first, apart = next(iter(results.values())), {}
    for name, result in results.items():
        far = abs(result.mean() - first.mean()) if first.ndim == 1 else np.abs(result - first).max()
        apart[name] = float(far / (np.abs(first).max() if first.ndim > 1 else 1))
        if apart[name] > most:
            raise ValueError(f"{name} is {apart[name]:.2g} from the first: allowed is {most}")
    taken = common.interleave({k: lambda _, s=s: s()[1] for k, s in sides.items()}, 1, rounds)
    return rows(taken, apart)


def rows(taken: Mapping[str, list[float]], apart: Mapping[str, float]) -> dict[str, dict[str, Any]]:
    """Of each side the median time, and its ratio and the distance of its result to the first."""
    first = next(iter(taken.values()))
    return {
        name: {
            "ms": round(1e3 * statistics.median(seconds), 2),
            "ratio": round(common.ratio(seconds, first), 2),
            "apart": f"{apart[name]:.1e}",
        }
        for name, seconds in taken.items()
    }


if __name__ == "__main__":
    main()
