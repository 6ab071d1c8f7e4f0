"""What each rule and compressor must send at a sync, at least, for `experiments.bench.wire`."""

import dataclasses
import math
from collections.abc import Callable
from typing import Any, NamedTuple

from experiments.bench import common
from jaxdist.compression import PowerSGD

W = common.WORKERS


@dataclasses.dataclass(frozen=True)
class Part:
    """What a device has of the model.

    Attributes:
        shapes: of its part of each leaf.
        whole: of each leaf.
        devices: of a worker.
    """

    shapes: list[tuple[int, ...]]
    whole: list[tuple[int, ...]]
    devices: int

    @property
    def d(self) -> int:
        """Its numbers."""
        return sum(map(math.prod, self.shapes))

    @property
    def leaves(self) -> int:
        """How many leaves there are."""
        return len(self.shapes)


class Row(NamedTuple):
    """A rule, and what it needs at a sync.

    Attributes:
        rule: its name.
        hyper: its hyper-parameters.
        needed: the bytes that a device must send, on average, of its part.
        permutes: the collective-permutes that it needs.
        numbers: in how many of them a number travels along, which is a message of its own where a
            worker is split over devices: all of them have it.
        every_step: whether it sends the same at every step.
    """

    rule: str
    hyper: dict[str, Any]
    needed: Callable[[Part], float]
    permutes: int = 0
    every_step: bool = False
    numbers: int = 0


def all_reduce(size: float) -> int:
    """Bytes that each worker sends to sum `size` bytes: a reduce-scatter and an all-gather."""
    return math.ceil(2 * (W - 1) * size / W)


def gathered(size: float) -> int:
    """Bytes that each worker sends in an all-gather or all-to-all of `size` bytes in all."""
    return math.ceil((W - 1) * size / W)


def int8(numbers: int) -> int:
    """Bytes of a message in int8: one a number, and two floats for each chunk of at most 2048.

    Chunks are of one length, so up to a byte a chunk is padding.
    """
    chunks = math.ceil(numbers / 2048)
    return chunks * (math.ceil(numbers / chunks) + 8)


def quantized_mean(d: int) -> int:
    """Two passes over the model in W parts, each in int8, and the sum of the weights."""
    bounds = W * 8 * math.ceil(d / W / 2048)
    numbers = W * int8(math.ceil(d / W)) - bounds
    return 2 * (gathered(numbers) + gathered(bounds)) + all_reduce(4)


def halves(m: Part) -> int:
    """Sums in groups of two of the model and a weight, each time of an even number of them."""
    even = lambda n: 4 * (n + n % 2)
    return even(m.d) + even(1) if m.devices > 1 else even(m.d + 1)


def rounded_mean(d: int) -> int:
    """Two passes over the model in W parts, of two bytes a number, and the sum of the weights."""
    return 2 * gathered(2 * W * math.ceil(d / W)) + all_reduce(4)


def aggregated(d: int) -> int:
    """Two passes over the model in W parts, and who is good."""
    return 2 * gathered(4 * W * math.ceil(d / W)) + all_reduce(4 * W)


def kept(m: Part) -> int:
    """Entries of a hundredth of each leaf."""
    return sum(max(1, math.ceil(round(0.01 * math.prod(shape), 6))) for shape in m.shapes)


def factors(m: Part) -> tuple[int, int]:
    """A device's share of P of all matrices, with the other leaves, and of Q, in bytes."""
    of = PowerSGD(rank=2)
    P, Q, rest = 0, 0, 0
    for shape, part in zip(m.whole, m.shapes, strict=True):
        if of.compresses(shape):
            P += 2 * math.prod(shape[:-1]) // m.devices
            Q += 2 * shape[-1] // m.devices
        else:
            rest += math.prod(part)
    return 4 * (P + rest), 4 * Q


def rows() -> list[Row]:
    """All rules, then what compression makes of some.

    A mean carries the sum of its weights with the model, which is what keeps out a worker that is
    not finite: one number, or one a layer; a quorum needs the number of workers too. Sums in groups
    of two are halved: an even number. Of two fragments of the CNN the first is all but the 402,698
    parameters of the large dense kernel and the last layer. The AL-DSGD graph 1 has 12 edges, so 3
    neighbours on average, in 5 matchings, and graph 2 as well; at the first mixing MATCHA draws
    matchings 0, 2 and 3 of it, with 9 edges.
    """
    hyper = common.RULES
    weighted = lambda m: all_reduce(4 * (m.d + 1))
    counted = lambda m: all_reduce(4 * (m.d + 2))
    model = lambda m: all_reduce(4 * m.d)
    fragment = lambda m: all_reduce(4 * (m.d - 402_698 // m.devices + 1))
    leader = lambda m: all_reduce(4 * m.d) + 2 * all_reduce(4)
    to = lambda degree, numbers=0: lambda m: degree * 4 * (m.d + numbers)
    ring = {"period": common.PERIOD, "topology": "ring"}
    graph = hyper["dpsgd"]
    result = [
        Row("average_gradients", {}, weighted, every_step=True),
        Row("local_sgd", hyper["local_sgd"], weighted),
        Row("post_local_sgd", hyper["post_local_sgd"], weighted),
        Row("hierarchical_sgd", hyper["hierarchical_sgd"], halves),
        Row("easgd", hyper["easgd"], model),
        Row("eamsgd", hyper["eamsgd"], model),
        Row("lsgd", hyper["lsgd"], leader),
        Row("mgrawa", hyper["mgrawa"], weighted),
        Row("lgrawa", hyper["lgrawa"], lambda m: all_reduce(4 * (m.d + m.leaves))),
        Row("dppf", hyper["dppf"], weighted),
        Row("diloco", hyper["diloco"], weighted),
        Row("slowmo", hyper["slowmo"], weighted),
        Row("easgd", hyper["easgd"] | {"shard_state": W}, lambda m: all_reduce(4 * (m.d + 3))),
        Row("diloco", hyper["diloco"] | {"shard_state": W}, weighted),
        Row("decoupled", hyper["decoupled"], counted),
        Row("streaming_diloco", hyper["streaming_diloco"], fragment),
        Row("lasgd", hyper["lasgd"], weighted),
        Row("cocod", hyper["cocod"], weighted),
        Row("dasgd", hyper["dasgd"], weighted),
        Row("overlap_local_sgd", hyper["overlap_local_sgd"], weighted),
        Row("dpsgd", ring, to(2), 2),
        Row("dpsgd", graph, to(3), 5),
        Row("gossip_pga", hyper["gossip_pga"] | {"global_period": 9999}, to(3), 5, True),
        Row("gossip_pga", {"global_period": 1}, weighted, every_step=True),
        Row("matcha", hyper["matcha"], to(9 * 2 / W), 3),
        Row("one_peer_exponential", hyper["one_peer_exponential"], to(1), 1),
        Row("ad_psgd", hyper["ad_psgd"], to(1), 1),
        Row("al_dsgd", hyper["al_dsgd"], lambda m: 3 * 4 * (2 * m.d + 1), 10, numbers=5),
        Row("al_dsgd", hyper["al_dsgd"] | {"variant": "released"}, to(3, 1), 5, numbers=5),
        Row("sgp", hyper["sgp"], to(3, 2), 6, numbers=3),
        Row("noloco", hyper["noloco"], lambda m: 4 * m.d, 1),
    ]
    return result + compressed(ring)


def compressed(ring: dict[str, Any]) -> list[Row]:
    """Some rules with compression, and `choco`. A message of two types is two permutes."""
    hyper = common.RULES
    with_ = lambda rule, compress: hyper[rule] | {"compress": compress}
    top_k = lambda m: 2 * gathered(W * 4 * kept(m)) + all_reduce(4)
    power_sgd = lambda m: all_reduce(4) + sum(map(all_reduce, factors(m)))
    robust = [
        ("median", lambda m: aggregated(m.d)),
        ("trimmed_mean", lambda m: aggregated(m.d)),
        ("krum(bad=2)", lambda m: aggregated(m.d) + all_reduce(4 * W * W)),
        ("multi_krum(bad=2)", lambda m: aggregated(m.d) + all_reduce(4 * W * W)),
        ("geometric_median(steps=2)", lambda m: aggregated(m.d) + 2 * all_reduce(4 * W)),
        ("centered_clipping(steps=2)", lambda m: aggregated(m.d) + 2 * all_reduce(4 * W)),
    ]
    return [
        Row("dpsgd", ring | {"compress": "int8"}, lambda m: 2 * int8(m.d), 4),
        Row("dpsgd", ring | {"compress": "bf16"}, lambda m: 2 * 2 * m.d, 2),
        Row("local_sgd", with_("local_sgd", "int8"), lambda m: quantized_mean(m.d)),
        Row("mgrawa", with_("mgrawa", "int8"), lambda m: quantized_mean(m.d)),
        Row(
            "local_sgd",
            with_("local_sgd", "random_k(fraction=0.01)"),
            lambda m: all_reduce(4 * math.ceil(0.01 * m.d)) + all_reduce(4),
        ),
        Row(
            "average_gradients",
            {"compress": "sign"},
            lambda m: gathered(W * math.ceil(m.d / 8)) + gathered(W * 4 * m.leaves) + all_reduce(4),
            every_step=True,
        ),
        Row("local_sgd", with_("local_sgd", "bf16"), lambda m: rounded_mean(m.d)),
        Row("local_sgd", with_("local_sgd", "top_k(fraction=0.01)"), top_k),
        Row("local_sgd", with_("local_sgd", "power_sgd(rank=2)"), power_sgd),
        *(Row("local_sgd", hyper["local_sgd"] | {"aggregate": a}, needed) for a, needed in robust),
        Row("choco", ring | {"compress": "top_k(fraction=0.01)"}, lambda m: 2 * 8 * kept(m), 4),
        Row(
            "choco",
            ring | {"compress": "sign"},
            lambda m: 2 * (math.ceil(m.d / 8) + 4 * m.leaves),
            4,
        ),
    ]
