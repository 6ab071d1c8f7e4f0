"""The models' convolution on a CPU against XLA's own: `python -m experiments.bench.convolution`.

Seconds of a layer and both its gradients by `lax.conv_general_dilated` over ours, which takes a
few examples at a time (`jaxdist.models.blocked`). Under `taskset -c 0` it is what a worker gains
that has one core.
"""

import argparse
from collections.abc import Callable

import jax
from jax import lax

from experiments.bench import common
from jaxdist.cli.arguments import POSITIVE
from jaxdist.models.convolution import convolve

LAYERS = {  # examples, side, channels in and out, window, stride
    "cnn 1": (32, 28, 1, 32, 3, 1),
    "cnn 2": (32, 14, 32, 64, 3, 1),
    "lenet5 1": (128, 28, 1, 6, 5, 1),
    "resnet20 1": (32, 32, 16, 16, 3, 1),
    "resnet20 3": (32, 8, 64, 64, 3, 1),
    "resnet18 stem": (32, 32, 3, 64, 3, 1),
    "resnet18 1": (32, 32, 64, 64, 3, 1),
    "resnet18 2, strided": (32, 32, 64, 128, 3, 2),
    "resnet18 4": (32, 4, 512, 512, 3, 1),
    "imagenet stem": (8, 224, 3, 64, 7, 2),
    "imagenet 1": (16, 56, 64, 64, 3, 1),
}


def main() -> None:
    """Prints a line for each layer."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--pairs", type=POSITIVE, default=7, help="how often both are timed")
    args = parser.parse_args()
    jax.config.update("jax_platforms", "cpu")
    ratios = {}
    for name, sizes in LAYERS.items():
        sides = {"xla": side(lax.conv_general_dilated, *sizes), "ours": side(convolve, *sizes)}
        taken = common.interleave(sides, 2, args.pairs)
        ratios[name] = round(common.ratio(taken["xla"], taken["ours"]), 2)
        print(f"{name}: {ratios[name]}", flush=True)
    common.finish("convolution", xla_over_ours=ratios)


def side(
    conv: Callable, examples: int, pixels: int, given: int, made: int, window: int, stride: int
) -> Callable[[int], float]:
    """Steps that are one layer, forwards and backwards."""
    x = jax.random.normal(jax.random.key(0), (examples, pixels, pixels, given))
    kernel = jax.random.normal(jax.random.key(1), (window, window, given, made))
    layout = "NHWC", "HWIO", "NHWC"
    layer = lambda *both: conv(*both, (stride, stride), "SAME", dimension_numbers=layout)
    gradients = jax.jit(jax.grad(lambda *both: (layer(*both) ** 2).sum(), (0, 1)))
    step = lambda _: jax.block_until_ready(gradients(x, kernel))
    return common.repeated(step, step(None))


if __name__ == "__main__":
    main()
