"""Which examples to label next: a strategy says what it needs of a model, and holds none."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.active import gaussians, greedy, outputs, pareto, scores
from jaxdist.active.perturb import Per
from jaxdist.checks import check_choice, check_integer, check_least, reject
from jaxdist.trees import wide
from jaxdist.uncertainty import decompose

STRANGER = -1
"""The label of an example that turned out to be out of distribution."""
UNLABELLED = -2
"""The label of an example that has none yet."""

Array = Any
"""Of JAX or of NumPy; None where nobody needs it."""


class View(NamedTuple):
    """What a strategy sees of a pool of N examples; what it does not need may be None.

    Attributes:
        key: for random numbers.
        allowed: which examples may be asked for, `[N]` bool.
        labels: `[N]` int32: the class of a labelled example, `STRANGER` of one that turned out to
            be out of distribution, `UNLABELLED` of all others.
        probs: the model's probabilities, `[N, C]`.
        features: what its last layer gets, `[N, D]`.
        committee: the probabilities of M models, `[M, N, C]`.
        deviations: what `output_deviations` gives of the probabilities, `[N, M C]`.
        rankings: scores of the documents of N queries by M models, `[M, N, D]`; -inf where there is
            no document.
        known: which examples are in distribution, `[N]` bool: the truth, for upper lines alone.
    """

    key: jax.Array
    allowed: Array
    labels: Array
    probs: Array = None
    features: Array = None
    committee: Array = None
    deviations: Array = None
    rankings: Array = None
    known: Array = None


class Strategy(NamedTuple):
    """How examples are chosen.

    Attributes:
        name: with its options, as `bald(num=20)`; a ledger is gone on with by the same name alone.
        needs: the fields of `View` that it looks at besides the first three, each with the options
            by which it is to be made.
        select: `select(view, k) -> [k] int32`, the indices of k different allowed examples; a
            compiled function of arrays, which `jax.vmap` takes as well.
    """

    name: str
    needs: Mapping[str, Mapping[str, Any]]
    select: Callable[[View, int], jax.Array]


def choose(strategy: Strategy, view: View, k: int) -> np.ndarray:
    """Asks a strategy, and checks the question and the answer.

    Warns if the model's outputs are the same for all allowed examples.

    Args:
        strategy: one of `STRATEGIES`, or one's own.
        view: of the pool; with a leading axis S in every field, of S pools of the same size.
        k: how many examples of each.

    Returns:
        Their indices, `[k]` or `[S, k]`.

    Raises:
        ValueError: if the view lacks what the strategy needs, fewer than k examples are allowed, or
            the strategy gives others than k different allowed ones; if an allowed example has
            outputs that are not finite, or `probs` or `committee` that are not probabilities.

    Example:
        >>> from jaxdist.active import entropy
        >>> probs = jnp.array([[0.9, 0.1], [0.5, 0.5], [0.6, 0.4]])
        >>> allowed, labels = jnp.array([True, False, True]), jnp.array([-2, 1, -2])
        >>> choose(entropy(), View(jax.random.key(0), allowed, labels, probs), 1)
        array([2], dtype=int32)
    """
    if missing := [name for name in strategy.needs if getattr(view, name) is None]:
        raise ValueError(f"view.{missing[0]}=None: allowed is what {strategy.name} needs")
    allowed = np.asarray(view.allowed)
    check_integer("k", k, 1, int(allowed.sum(-1).min()), ", the examples that are allowed")
    outputs.check(view, strategy.needs, k, strategy.name)
    select = strategy.select
    if allowed.ndim > 1:
        select = jax.vmap(select, in_axes=(0, None))
    chosen = np.asarray(select(view, k))
    for own, may in zip(np.atleast_2d(chosen), np.atleast_2d(allowed), strict=True):
        if own.shape != (k,) or len({*own.tolist()}) < k or not np.isin(own, may.nonzero()).all():
            wanted = f"{k} different examples of those that are allowed"
            reject(f"{strategy.name}: select(view, k)", own, wanted)
    return chosen


def random() -> Strategy:
    """Any examples, all equally likely: what other strategies are compared with."""

    def select(view, k):
        return greedy.top(jax.random.uniform(view.key, view.allowed.shape), k, view.allowed)

    return _strategy("random()", select)


def entropy() -> Strategy:
    """The examples whose class is the least certain, by the entropy: see `scores.entropy`."""
    return _by("entropy()", scores.entropy)


def margin() -> Strategy:
    """The examples whose two likeliest classes are the closest: see `scores.margin`."""
    return _by("margin()", scores.margin)


def least_confidence() -> Strategy:
    """The examples whose likeliest class is the least likely: see `scores.least_confidence`."""
    return _by("least_confidence()", scores.least_confidence)


def bald(*, num: int = 20) -> Strategy:
    """The examples about which a committee disagrees the most: see `uncertainty.decompose`.

    Args:
        num: members of the committee: the same model, with dropout as in training.

    Raises:
        ValueError: if there are fewer than 2.

    Reference: Gal, Islam and Ghahramani 2017 (arXiv 1703.02910), from memory.
    """
    check_integer("num", num, 2)

    def select(view, k):
        disagreement = decompose(wide(view.committee), normalize=False).epistemic
        return greedy.top(disagreement, k, view.allowed)

    return _strategy(f"bald({num=})", select, committee={"num": num})


def core_set() -> Strategy:
    """The examples farthest from all labelled ones, by the model's features: `greedy.k_center`.

    Reference: Sener and Savarese 2018 (arXiv 1708.00489), the greedy form, from memory.
    """

    def select(view, k):
        return greedy.k_center(view.features, k, view.allowed, view.labels != UNLABELLED)

    return _strategy("core_set()", select, features={})


def badge() -> Strategy:
    """Examples with large and different gradients: see `greedy.k_means_plus_plus`.

    Reference: Ash et al. 2020 (arXiv 1906.03671), from memory. The gradients are never formed.
    """

    def select(view, k):
        factors = greedy.gradient_factors(view.probs, view.features)
        return greedy.k_means_plus_plus(*factors, k, view.allowed, view.key)

    return _strategy("badge()", select, probs={}, features={})


def noise_stability(*, num: int = 30, scale: float = 1e-3, per: Per = "leaf") -> Strategy:
    """Examples whose outputs move far, and each its own way, when the parameters do.

    Farthest first from the origin, over the vectors of `output_deviations`.

    Args:
        num: how many perturbations.
        scale: their length over that of the parameters, from 1e-5. The model has to compute in
            float32.
        per: "leaf", the reading of the authors' code, or "model", that of the paper.

    Raises:
        ValueError: if an option is out of range.

    Reference: Li et al., AAAI 2024 (arXiv 2205.13340): READ in the authors' code, also that
    labelled examples are no centres; "model" by a third party's description of the paper.
    """
    check_integer("num", num, 1)
    check_least("scale", scale, 1e-5)
    check_choice("per", per, ("leaf", "model"))
    select = lambda view, k: greedy.k_center(view.deviations, k, view.allowed)
    name = f"noise_stability({num=}, {scale=}, {per=})"
    return _strategy(name, select, deviations={"num": num, "scale": scale, "per": per})


def mahalanobis() -> Strategy:
    """The examples nearest to a labelled class, which are the least likely to be strangers.

    Reference: the distance is that of Lee et al. 2018, see `gaussians`; alone it is a baseline.
    """

    def select(view, k):
        return greedy.top(_familiarity(view), k, view.allowed)

    return _strategy("mahalanobis()", select, probs={}, features={})


def product() -> Strategy:
    """The entropy times the nearness to a class, both from 0 to 1 over the allowed examples.

    Reference: ours, the plain alternative beside which `poal` is to be shown.
    """

    def select(view, k):
        aims = scaled(_aims(view), view.allowed)
        return greedy.top(aims.prod(-1), k, view.allowed)

    return _strategy("product()", select, probs={}, features={})


def poal(*, fronts: int = 6, draws: int | None = None) -> Strategy:
    """Uncertain examples that are no strangers, by Pareto optimisation: neither aim has a weight.

    With H the entropy of an example and S its nearness to a class, the candidates are the first
    fronts of (H, S) that hold `fronts` k examples. Of sets of k candidates, drawn at random, that
    is taken which no other dominates in (sum H, sum S) and whose examples are most often in such
    sets.

    Args:
        fronts: how many candidates there are at least for each example that is taken; the authors
            have 6 for deep networks and 5 for other models.
        draws: how many sets are drawn; None for `fronts` k^2, at most `pareto.DRAWN / k`.

    Raises:
        ValueError: if an option is below 1.

    Reference: Zhan et al., Pareto optimization for active learning under out-of-distribution data
    scenarios, TMLR 2023 (arXiv 2207.01190): READ in the authors' code, and mended. There the
    distance has the covariance in place of its inverse, a set is left out only if another is worse
    in both, and the search may end early, by a measure of a single number.
    """
    check_integer("fronts", fronts, 1)
    if draws is not None:
        check_integer("draws", draws, 1)

    def select(view, k):
        aims = _aims(view)
        candidates = pareto.fronts(aims, view.allowed, fronts * k) >= 0
        num = min(fronts * k * k, pareto.DRAWN // k) if draws is None else draws
        return pareto.subset(aims, k, candidates, view.key, draws=num)

    return _strategy(f"poal({fronts=}, {draws=})", select, probs={}, features={})


def ideal() -> Strategy:
    """The entropy among the examples that are in distribution, which nobody knows beforehand.

    An upper line for figures. Strangers come last.
    """

    def select(view, k):
        score = jnp.where(view.known, scores.entropy(view.probs), -1)
        return greedy.top(score, k, view.allowed)

    return _strategy("ideal()", select, probs={}, known={})


def _strategy(
    name: str, select: Callable[[View, int], jax.Array], **needs: Mapping[str, Any]
) -> Strategy:
    return Strategy(name, needs, jax.jit(select, static_argnums=1))


def _by(name: str, score: Callable[[jax.Array], jax.Array]) -> Strategy:
    select = lambda view, k: greedy.top(score(view.probs), k, view.allowed)
    return _strategy(name, select, probs={})


def _aims(view: View) -> jax.Array:
    """The entropy and the nearness to a class, `[N, 2]`."""
    return jnp.stack([scores.entropy(view.probs), _familiarity(view)], -1)


def _familiarity(view: View) -> jax.Array:
    """Minus the distance to the nearest labelled class."""
    classes = gaussians.fit(view.features, view.labels, view.probs.shape[-1])
    return -gaussians.distance(classes, view.features)


def scaled(aims: jax.Array, allowed: jax.Array) -> jax.Array:
    """Each from 0 to 1 over the allowed examples with finite aims; 0 where all are equal."""
    counted = allowed[:, None] & jnp.isfinite(aims)
    least = jnp.where(counted, aims, jnp.inf).min(0)
    span = jnp.where(counted, aims, -jnp.inf).max(0) - least
    return (aims - least[None]) / jnp.where(span > 0, span, 1)[None]
