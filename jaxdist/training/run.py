"""What a run is made of."""

import dataclasses
import functools
import importlib.util
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import jax
import numpy as np
import optax
from jax.sharding import NamedSharding
from jax.sharding import PartitionSpec as P

from jaxdist._compat import run as old_run
from jaxdist.checks import check_integer, check_least
from jaxdist.data import Dataset, Sampler, SlowSource, Source, UniformSampler
from jaxdist.data.ahead import check_grain
from jaxdist.data.subsets import Subset, SubsetSampler
from jaxdist.flatness import Oracle
from jaxdist.names import lookup
from jaxdist.tasks import Task
from jaxdist.tasks.split import bind
from jaxdist.training.start import Start
from jaxdist.training.targets import Target
from jaxdist.training.way import Way
from jaxdist.workers import Workers

LOCAL = ("vmap", "unroll")
BATCH_NORM = ("local", "average", "reestimate")
EVAL_MODELS = ("mean", "center", "workers")


@dataclasses.dataclass(frozen=True, kw_only=True)
class Run:
    """Every built object that a training run needs.

    Attributes:
        workers: the W workers.
        task: what is learned, of one worker.
        dataset: training and test examples.
        tx: the optimizer with its rule, made for `workers.axis`.
        rule: the rule's name, for the summary and the plots.
        way: how it advances, one of `jaxdist.training.ways`; `EveryStep()` if it is left out.
        shards: for each worker the indices of its training examples.
        batch_size: examples per worker and step.
        steps: length of the run.
        microbatches: N, the equal parts of a worker's batch whose gradients are computed one after
            the other and averaged before the optimizer, for less memory. What goes by the step is
            as with 1. BatchNorm normalises each part by itself, and its running statistics move N
            times; `gradient` makes an oracle of each part's loss, so that SAM climbs in each part
            and LPF-SGD draws N times as many samples.
        seed: decides the initial parameters, the batches and the augmentation.
        probe_period: the rule gets a probe gradient on the steps with
            `(step + 1) % probe_period == 0`; None where it needs none.
        local: how the gradients of several workers on one device are computed, "vmap" or "unroll".
        batch_norm: the statistics that averaged parameters are evaluated with: "local" (each
            worker's own, on its part of the test set), "average" (the workers' mean) or
            "reestimate" (those of training batches under the averaged parameters).
        gradient: makes an oracle of a loss, as those of `flatness.ORACLES`; None for the plain
            gradient.
        features: whether the optimizer is given `Task.features` of the batch, a row `[p]` an
            example: the extra argument `features` that `optimizers.spfb` and `lspfb` ask for.
        shared_noise: whether all workers perturb alike where the gradient is taken at perturbed
            parameters; else each draws its own noise.
        eval_every: steps between evaluations; 0 for the end only.
        eval_models: which of "mean", "center" and "workers" are scored; "mean" is required.
        eval_examples: the size of the fixed random subset of the test set, and of the validation
            split, that is scored; None for all examples.
        validation: held-out examples on which the mean is scored too, or None. If they are part of
            `dataset.train`, as from `data.subsets.hold_out`, `shards` must leave them out.
        log_every: steps between lines of metrics.
        checkpoint_every: steps between checkpoints; 0 for the end only.
        checkpoint_seconds: the most seconds between checkpoints, see `autosave.Autosave`; 0 for no
            limit. None means 300, or no limit if `checkpoint_every` is 0.
        revive_every: steps between looks for workers that are not finite, which then start again
            from the others; 0 for never.
        virtual_seconds: when each unit of the way (a step, or a round of unequal steps) is done on
            a virtual clock, in seconds from the start; None without one.
        until: ends the run at the first evaluation that reaches it; None for all its steps.
        start: given parameters to begin from; None for the initialiser's.
        tensorboard: writes TensorBoard events besides the JSON lines.
        wandb: the project of Weights & Biases that gets the lines as well; None for none.
        read_ahead: the batches (of rounds: rounds of them) that are read and put on the devices
            ahead of the step that needs them.
        read_processes: processes that read and decode them, by grain; 0: threads of this one.
        elastic: whether it may go on from a checkpoint of another number of workers.
        schedule: the learning rate that `tx` applies at each step, for the metrics; None if it is
            unknown.
        unwrapped: `unwrapped(dataset)` is the data set as it was read, without the label noise,
            attack or teacher of the run. The run's fingerprint is taken from that.
        description: the configuration as plain JSON types; a checkpoint resumes only under an
            equal one, but for what `checkpoint.MAY_CHANGE` names.
        completed: `completed(description)`, that of a run which began with an earlier version as
            this one describes it: with the defaults of what has come since.
        resumed: `resumed(run, description)` rebuilds the run with the earlier defaults that a saved
            run of that description began with, or returns it as it is; None if it cannot be
            rebuilt.
        base: `base(run)` yields the frozen weights that a stored run was trained with, by name.
            `train` and `load` set it from the run's folder; None takes them from `start` and the
            initialiser.

    Raises:
        ValueError: for a value that is not allowed, or a batch larger than a worker's shard.
    """

    workers: Workers
    task: Task
    dataset: Dataset
    tx: optax.GradientTransformationExtraArgs
    rule: str
    way: Way
    shards: list[np.ndarray]
    batch_size: int
    steps: int
    microbatches: int = 1
    seed: int = 0
    probe_period: int | None = None
    local: str = "vmap"
    batch_norm: str = "average"
    gradient: Callable[..., Oracle] | None = None
    features: bool = False
    shared_noise: bool = False
    eval_every: int = 100
    eval_models: Sequence[str] = EVAL_MODELS
    eval_examples: int | None = None
    validation: Source | None = None
    log_every: int = 10
    checkpoint_every: int = 500
    checkpoint_seconds: float | None = None
    revive_every: int = 0
    virtual_seconds: np.ndarray | None = None
    until: Target | None = None
    start: Start | None = None
    tensorboard: bool = False
    wandb: str | None = None
    read_ahead: int = 2
    read_processes: int = 0
    elastic: bool = False
    schedule: optax.Schedule | None = None
    unwrapped: Callable[[Dataset], Dataset] = lambda dataset: dataset
    description: dict[str, Any] = dataclasses.field(default_factory=dict)
    completed: Callable[[Mapping[str, Any]], Mapping[str, Any]] = dict
    resumed: Callable[["Run", Mapping[str, Any]], "Run"] | None = None
    base: Callable[["Run"], Iterator[tuple[str, np.ndarray]]] | None = None

    def __post_init__(self):
        least = {"batch_size": 1, "steps": 1, "log_every": 1, "eval_every": 0}
        least |= {"checkpoint_every": 0, "revive_every": 0, "seed": 0, "microbatches": 1}
        least["read_ahead"] = 0
        for name, low in least.items():
            check_integer(name, getattr(self, name), low)
        check_microbatches(self.batch_size, self.microbatches)
        check_evaluation(self.eval_models, self.eval_examples)
        if self.validation is not None and not len(self.validation):
            raise ValueError("validation has no examples: expected at least one, or None")
        check_grain("read_processes", self.read_processes)
        if self.checkpoint_seconds is not None:
            check_least("checkpoint_seconds", self.checkpoint_seconds)
        if self.checkpoint_seconds and not self.way.saves_anywhere:
            raise ValueError(
                f"checkpoint_seconds={self.checkpoint_seconds} is unsupported in this execution "
                f"mode, which saves only every checkpoint_every steps"
            )
        if self.probe_period is not None:
            check_integer("probe_period", self.probe_period, 1)
        for name, allowed in {"local": LOCAL, "batch_norm": BATCH_NORM}.items():
            lookup(dict.fromkeys(allowed), getattr(self, name), name)
        if self.until is not None and not self.eval_every:
            raise ValueError("eval_every=0 with until: allowed are integers from 1")
        if len(self.shards) != self.workers.num:
            raise ValueError(
                f"len(shards)={len(self.shards)}: allowed is {self.workers.num}, one a worker"
            )
        if self.elastic and not (self.way.equal_steps and self.virtual_seconds is None):
            raise ValueError(
                "elastic=True with a clock or count-triggered rounds: allowed is one of the two; "
                "the latter are of one number of workers"
            )
        if self.read_processes and not self.way.equal_steps:
            raise ValueError(
                f"read_processes={self.read_processes} with count-triggered rounds: allowed is 0"
            )
        if self.read_processes and isinstance(self.dataset.train, SlowSource):
            raise ValueError(
                f"read_processes={self.read_processes} with a source that waits for others, as for "
                f"a teacher: allowed is 0"
            )
        if self.tensorboard and importlib.util.find_spec("tensorboardX") is None:
            raise ValueError("tensorboard=True needs tensorboardX: pip install tensorboardX")
        if self.wandb is not None:
            check_wandb(self.wandb)
        if self.features and self.task.features is None:
            raise ValueError("features=True: allowed with it are tasks with `features`")
        if self.batch_norm == "reestimate" and self.task.statistics is None:
            raise ValueError("batch_norm='reestimate': allowed with it are tasks with `statistics`")
        self.way.check(self)
        advances = self.steps // self.way.unit
        if self.virtual_seconds is not None and len(self.virtual_seconds) != advances:
            raise ValueError(
                f"len(virtual_seconds)={len(self.virtual_seconds)}: allowed is {advances}, one for "
                f"each step (or round)"
            )
        Sampler(self.shards, self.batch_size, self.seed)  # checks the batch against the shards

    def rows(self, params: Any, state: Any, batch: Any, frozen: Any = None) -> jax.Array:
        """The task's features of a batch, a row for each example, `[B, p]`."""
        task = bind(self.task, frozen)
        assert task.features is not None
        features = task.features(params, state, batch)
        return features.reshape(len(features), -1)

    @functools.cached_property
    def sampler(self) -> Sampler:
        """Which training examples each worker sees at each step."""
        return Sampler(self.shards, self.batch_size, self.seed)

    @functools.cached_property
    def probe_sampler(self) -> UniformSampler:
        """Which examples of the whole training set each worker sees in its probe batches."""
        draws = self.workers.num, self.batch_size, self.seed
        if self.validation is None:
            return UniformSampler(len(self.dataset.train), *draws)
        return SubsetSampler(self._in_shards, *draws)

    @property
    def trained_on(self) -> Source:
        """The training examples without the validation split."""
        train = self.dataset.train
        return train if self.validation is None else Subset(train, self._in_shards)

    @functools.cached_property
    def _in_shards(self) -> np.ndarray:
        return np.unique(np.concatenate(self.shards))

    @property
    def batch_sharding(self) -> jax.sharding.Sharding:
        """How a batch `[W, B, ...]` lies on the devices.

        A worker's examples are split over its axis "fsdp", if there is one that divides them; along
        other axes, over which specs split its parameters, all devices have the same.
        """
        parts = self.workers.mesh.shape.get("fsdp", 1)
        split = parts > 1 and self.batch_size % parts == 0
        return NamedSharding(self.workers.mesh, P("worker", "fsdp") if split else P("worker"))


old_run.keep(Run)


def check_wandb(project: str) -> None:
    """Raises a ValueError unless the lines can go to a project of Weights & Biases."""
    if not project or set(project) & set("/\\#?%:"):
        raise ValueError(f"wandb={project!r}: allowed are names of a project without /\\#?%:")
    if importlib.util.find_spec("wandb") is None:
        raise ValueError(f"wandb={project!r} needs wandb: pip install wandb")


def check_evaluation(models: Sequence[str], examples: int | None) -> None:
    """Raises a ValueError unless an evaluation can score these models on so many examples."""
    if isinstance(models, str):
        raise ValueError(f"eval_models={models!r}: expected a list of names, such as ['mean']")
    for name in models:
        lookup(dict.fromkeys(EVAL_MODELS), name, "eval_models entry")
    if "mean" not in models:
        raise ValueError(
            f"eval_models={tuple(models)} must include 'mean', whose scores are the test metrics"
        )
    if examples is not None:
        check_integer("eval_examples", examples, 1)


def check_microbatches(batch_size: int, microbatches: int) -> None:
    """Raises a ValueError unless the batch can be divided into so many equal parts."""
    if batch_size % microbatches:
        raise ValueError(
            f"batch_size={batch_size} with microbatches={microbatches}: allowed are batches of a "
            f"worker that divide into so many equal parts"
        )
