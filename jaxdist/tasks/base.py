"""What training knows of a problem."""

import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import jax

from jaxdist.models import Model

Batch = Any
Params = Any
State = Any
Means = Mapping[str, Any]


class Headline(NamedTuple):
    """The number by which models are compared.

    Attributes:
        name: one of those that the task's `report` gives.
        plural: what a list of them is called, one for each worker.
        higher_is_better: whether more is better.
        percent: whether tables and figures show it in percent.
        loss_unit: the unit of the loss, "" for none.
    """

    name: str
    plural: str
    higher_is_better: bool = True
    percent: bool = False
    loss_unit: str = ""

    @property
    def test(self) -> str:
        """Its name in lines and summaries, of the mean of the workers' models."""
        return f"test_{self.name}"

    @property
    def validation(self) -> str:
        """Its name there on the validation split, if the run has one."""
        return f"validation_{self.name}"

    @property
    def workers(self) -> str:
        """Its name there, of each worker's own model."""
        return f"worker_{self.plural}"

    @property
    def center(self) -> str:
        """Its name there, of the rule's centre."""
        return f"center_{self.name}"

    @property
    def title(self) -> str:
        """What tables call it."""
        return f"test {self.name.replace('_', ' ')}"

    @property
    def scale(self) -> int:
        """What values are multiplied by to be shown."""
        return 100 if self.percent else 1

    @property
    def unit(self) -> str:
        """What follows them then."""
        return "%" if self.percent else ""

    def rank(self, value: float) -> float:
        """A number by which the best comes first; the last are those that are not finite."""
        if not math.isfinite(value):
            return math.inf
        return -value if self.higher_is_better else value


class Split(NamedTuple):
    """Divides a model's parameters into those that are trained and those that are frozen.

    All three are pure functions. `jaxdist.tasks.freeze` makes a split from path patterns.

    Attributes:
        divide: `divide(params, key) -> (trained, frozen)` of the whole model's first parameters.
            Either part may have new leaves, such as an adapter's factors. A frozen leaf that is a
            leaf of `params`, as it is or after `astype`, is read straight from the run's start.
        join: `join(trained, frozen) -> params`, what the task's functions get in training.
        merge: `merge(trained, frozen) -> params`, plain parameters like those of `Task.init`, for
            exports and predictions. It is called on NumPy arrays, outside `jax.jit`.
    """

    divide: Callable[[Params, jax.Array], tuple[Params, Params]]
    join: Callable[[Params, Params], Params]
    merge: Callable[[Params, Params], Params]


class Task(NamedTuple):
    """A problem, as functions of one worker: what is learned, and how well it was.

    A batch is any pytree of arrays with a leading axis B, as the data set's sources give them.

    Attributes:
        init: `init(key) -> (params, state)`; `state` is `{}` where nothing but parameters is kept.
        loss: `loss(params, state, batch, key) -> (scalar, (state, metrics))`, the mean over the
            examples in training mode, and a dict of scalars for the log. Oracles of
            `jaxdist.flatness` and penalties wrap it; `key` is the same for all evaluations of it in
            a step unless the oracle draws others.
        measure: `measure(params, state, batch) -> {name: [B, ...]}` in evaluation mode: what each
            example adds to a sum, as right answers, losses or confusion counts.
        headline: what models are compared by.
        report: `report(means, count) -> {name: float}` of the means of all `count` test examples,
            `{name: numpy [...]}` in float64: accuracy, perplexity, F1 and the like, exact in every
            layout and on many hosts because they are computed from sums over all examples.
        augment: `augment(batch, key) -> batch`, what is drawn anew for each example and step before
            the loss, or None. It is no part of the loss, so that all evaluations of an oracle (the
            two of SAM, the shares of LPF-SGD) and all microbatches see the same draw of the batch.
        statistics: `statistics(params, state, batch) -> state` with the batch's own BatchNorm
            statistics in place of the running ones; None where there are none to re-estimate.
        predict: `predict(params, state, batch) -> outputs [B, ...]` in evaluation mode; None for a
            task without.
        criterion: `criterion(outputs, batch) -> scalar`, the mean loss in evaluation mode of what
            `predict` gives; measures of sharpness need both.
        features: `features(params, state, batch) -> [B, ...]`, what the model's last layer gets,
            in evaluation mode; None for a model without layers by name.
        forward: `forward(params, state, batch, key) -> (outputs, state)`, what `predict` gives, but
            in training mode; None for a task without.
        probe: the loss, as `loss`, of the gradients that rules ask for besides a step's own; None
            for `loss` itself.
        pixel_range: `pixel_range() -> (black, white)`, the range of the images in a batch, which
            attacks rescale to [0, 1]; None for 0 to 255.
        model: the network, whose feature maps `jaxdist.explain.view_of` offers; or None.
        weight: `weight(batch) -> scalar`, the number of terms that `loss` averages, such as the
            unmasked tokens. Microbatches are weighted by it. None weights them equally.
        split: which parameters are trained; None for all. `init` and the other functions are still
            those of the whole model.
    """

    init: Callable[[jax.Array], tuple[Params, State]]
    loss: Callable[..., tuple[jax.Array, tuple[State, dict[str, jax.Array]]]]
    measure: Callable[[Params, State, Batch], dict[str, jax.Array]]
    headline: Headline
    report: Callable[[Means, int], dict[str, float]] = lambda means, count: dict(means)
    augment: Callable[[Batch, jax.Array], Batch] | None = None
    statistics: Callable[[Params, State, Batch], State] | None = None
    predict: Callable[[Params, State, Batch], Any] | None = None
    criterion: Callable[[Any, Batch], jax.Array] | None = None
    features: Callable[[Params, State, Batch], jax.Array] | None = None
    forward: Callable[[Params, State, Batch, jax.Array], tuple[Any, State]] | None = None
    probe: Callable[..., tuple[jax.Array, tuple[State, dict[str, jax.Array]]]] | None = None
    pixel_range: Callable[[], tuple[float, float]] | None = None
    model: Model | None = None
    weight: Callable[[Batch], jax.Array] | None = None
    split: Split | None = None

    @property
    def sample(self) -> Callable[[Params, State, Batch, jax.Array], Any] | None:
        """What `forward` gives without the state, as with dropout; None without it."""
        forward = self.forward
        return None if forward is None else lambda *given: forward(*given)[0]
