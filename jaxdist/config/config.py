"""The configuration of a run."""

import dataclasses
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Literal

import jax

from jaxdist import storage
from jaxdist._compat import configs as old_configs
from jaxdist._compat.table import VALUES as OLD_VALUES
from jaxdist.checks import check_above, check_fraction, check_integer, check_least
from jaxdist.config.adapters import Lora, as_patterns
from jaxdist.config.cohort import Federated
from jaxdist.config.components import SLOTS, Component, component, read_plain
from jaxdist.config.mesh import Mesh
from jaxdist.config.speed import Clock
from jaxdist.data import make_augment
from jaxdist.data.ahead import check_grain
from jaxdist.names import lookup
from jaxdist.training.portable import point_name
from jaxdist.training.record import current_config
from jaxdist.training.run import EVAL_MODELS, check_evaluation, check_microbatches

_NO_JSON = (json.JSONDecodeError, UnicodeDecodeError, RecursionError)
_OF_ALGORITHM = ("algorithm", "partition", "federated")
_OF_START = ("start", "start_from", "start_prefix")
_UNLESS_DEFAULT = (
    *("until", "checkpoint_seconds", "precision"),
    *("eval_models", "eval_examples", "validation", "document_masks"),
    *("freeze", "frozen_precision"),
)


@dataclasses.dataclass(frozen=True)
class Augment:
    """Random augmentation of the training images, drawn for each example and step.

    Attributes:
        crop: Pad each side by this many pixels, then take a random crop of the original size. 0
            disables this.
        flip: Flip half of the images horizontally.
        cutout: Side, in pixels, of a random square that is blanked. 0 disables this.
    """

    crop: int = 0
    flip: bool = False
    cutout: int = 0

    def make(self) -> Callable[[jax.Array, jax.Array], jax.Array] | None:
        """The function `augment(x, key) -> x` of a batch, or None where nothing changes."""
        return None if self == Augment() else make_augment(**dataclasses.asdict(self))


@dataclasses.dataclass(frozen=True, kw_only=True)
class Config:
    """Everything that determines the results of a run.

    Attributes:
        workers: Number of workers, each with its own copy of the model. 0 uses as many as the
            devices can hold.
        epochs: Length of the run, in passes of each worker over its shard of the data. In a staged
            run, the length of each stage.
        steps: Length of the run, or of each stage, in steps. Overrides epochs.
        batch_size: Examples per worker and step.
        learning_rate: Peak learning rate of the schedule.
        seed: Seed for initial parameters, shards, batches and augmentation. With JAX's default
            generator the random numbers are the same in every device layout. With
            JAX_DEFAULT_PRNG_IMPL=rbg they depend on how many workers share a device.
        start: Initial parameters, read at step 0 only: a run's folder, a .npz or .safetensors file
            from `jaxdist export`, or a pretrained ResNet or language model (hf://OWNER/NAME, or a
            folder). A language model also sets the architecture and the tokenizer.
        precision: Compute precision of the layers. bf16 is mixed precision: parameters, norms,
            losses, statistics, optimizer and rule stay in float32.
        freeze: Do not train the parameters whose path matches one of these patterns, such as embed
            or 'blocks/[0-3]'. A leading '!' exempts, so '*' '!head' trains the head alone. With
            LoRA, the matching layers get no adapters.
        frozen_precision: Type in which frozen weights are held. bf16 halves their memory.
        microbatches: Gradient accumulation: split each worker's batch into this many equal parts
            and average their gradients, to save memory.
        eval_every: Steps between evaluations. 0 evaluates only at the end.
        eval_models: Models to score: mean (required), center (if the rule has one) and workers.
            Mean and center are scored once, with the examples divided between the workers. With
            workers, each worker also scores its own model on all examples.
        eval_examples: Score a fixed random subset of this many test (and validation) examples, the
            same for every seed and device layout. This also limits the re-estimation of BatchNorm
            to as many training examples, but at least 4096.
        validation: Fraction of the training examples to hold out, the same for every seed, and
            report as validation_accuracy and so on. 0 disables this.
        log_every: Steps between logged metrics.
        checkpoint_every: Steps between checkpoints. 0 saves only at the end.
        checkpoint_seconds: Also save when this many seconds have passed since the last checkpoint,
            and more often early in the run. 0 disables this. The default is 300, or 0 if
            checkpoint_every is 0.
        until: Stop at the first evaluation that reaches a target, such as 'test_loss<=0.1', or
            '0.9' for the task's primary metric, on the validation split if there is one.
        tensorboard: Also write TensorBoard events.
        wandb: Also log metrics to this Weights & Biases project.
        start_from: Which model of the run in `start` to use: mean, center, or a worker's index.
        start_prefix: Load only the parameters whose path has one of these prefixes, such as
            'block_0/norm', and initialise the others as usual.
        document_masks: Keep a decoder's attention within each document of a packed sequence, where
            the tokenizer or the pretrained model has an end token.
        label_noise: Fraction of the training labels to corrupt. The seed determines which.
        batch_norm: BatchNorm statistics for evaluation: each worker's own, their average, or
            statistics re-estimated on training batches.
        shared_noise: Give all workers the same noise in methods that perturb the parameters, such
            as LPF-SGD.
        base_workers: Make the run elastic, so that it can resume with another number of workers.
            The value is the number of workers that batch size, learning rate and length are meant
            for. 0 disables this.
        rescale: What an elastic run adapts to its number of workers: the batch size, by
            base_workers / workers (rounded to a multiple of microbatches), or the learning rate, by
            workers / base_workers.
        revive_every: Every N steps, reinitialise workers with NaN or infinite values from the
            healthy workers. 0 disables this.
        asynchronous: Let faster workers take more local steps per round, or apply averages later.
            Speeds come from the virtual clock or, without a clock, from the real processes.
        round_steps: Steps to compile into one program.
        overlap: Where delayed all-reduces run: inside the program of the steps, or on a second set
            of devices, which is the only way to overlap them on a CPU. "beside" is the deprecated
            name of "devices".
        local: How to compute the gradients of workers that share a device: with vmap, or one after
            the other.
        read_ahead: Batches (or compiled rounds of batches) to prefetch to the devices.
        read_processes: Grain processes that read and decode the data. 0 uses threads of this
            process.
    """

    rule: Component = dataclasses.field(
        default_factory=lambda: component("rule", "average_gradients")
    )
    data: Component
    model: Component
    optimizer: Component = dataclasses.field(default_factory=lambda: component("optimizer", "sgd"))
    schedule: Component = dataclasses.field(default_factory=lambda: component("schedule", "cosine"))
    drop: Component = dataclasses.field(default_factory=lambda: component("drop", "none"))
    shards: Component = dataclasses.field(default_factory=lambda: component("shards", "iid"))
    gradient: Component = dataclasses.field(default_factory=lambda: component("gradient", "plain"))
    task: Component = dataclasses.field(default_factory=lambda: component("task", "classification"))
    loss: Component = dataclasses.field(default_factory=lambda: component("loss", "cross_entropy"))
    objective: Component = dataclasses.field(
        default_factory=lambda: component("objective", "standard")
    )
    attack: Component = dataclasses.field(default_factory=lambda: component("attack", "none"))
    teacher: Component = dataclasses.field(default_factory=lambda: component("teacher", "none"))
    stages: Component = dataclasses.field(default_factory=lambda: component("stages", "none"))
    algorithm: Component = dataclasses.field(default_factory=lambda: component("algorithm", "none"))
    partition: Component = dataclasses.field(default_factory=lambda: component("partition", "iid"))
    augment: Augment = Augment()
    clock: Clock = dataclasses.field(default_factory=Clock)
    mesh: Mesh = Mesh()
    federated: Federated = dataclasses.field(default_factory=Federated)
    lora: Lora = Lora()
    workers: int = 8
    epochs: float = 10.0
    steps: int | None = None
    batch_size: int = 32
    learning_rate: float = 0.1
    seed: int = 0
    start: str | None = None
    precision: Literal["float32", "bf16"] = "float32"
    freeze: tuple[str, ...] = ()
    frozen_precision: Literal["float32", "bf16"] = "float32"
    microbatches: int = 1
    eval_every: int = 100
    eval_models: tuple[str, ...] = EVAL_MODELS
    eval_examples: int | None = None
    validation: float = 0.0
    log_every: int = 10
    checkpoint_every: int = 500
    checkpoint_seconds: float | None = None
    until: str | None = None
    tensorboard: bool = False
    wandb: str | None = None
    start_from: str = "mean"
    start_prefix: tuple[str, ...] = ()
    document_masks: bool = True
    label_noise: float = 0.0
    batch_norm: Literal["local", "average", "reestimate"] = "average"
    shared_noise: bool = False
    base_workers: int = 0
    rescale: Literal["batch", "rate"] = "batch"
    revive_every: int = 0
    asynchronous: bool = False
    round_steps: int = 1
    overlap: Literal["inside", "devices", "beside"] = "inside"
    local: Literal["vmap", "unroll"] = "vmap"
    read_ahead: int = 2
    read_processes: int = 0

    def __post_init__(self):
        object.__setattr__(self, "overlap", old_configs.value("overlap", self.overlap))
        object.__setattr__(self, "freeze", as_patterns(self.freeze))
        least = {"batch_size": 1, "microbatches": 1, "steps": 1, "eval_examples": 1}
        for field in dataclasses.fields(self):
            value = getattr(self, field.name)
            if field.type is int or (field.type == int | None and value is not None):
                check_integer(field.name, value, least.get(field.name, 0))
        check_microbatches(self.batch_size, self.microbatches)
        check_evaluation(self.eval_models, self.eval_examples)
        scored = tuple(name for name in EVAL_MODELS if name in self.eval_models)
        object.__setattr__(self, "eval_models", scored)
        check_fraction("validation", self.validation, "[0, 1)")
        check_grain("read_processes", self.read_processes)
        if self.checkpoint_seconds is not None:
            check_least("checkpoint_seconds", self.checkpoint_seconds)
        try:
            point_name(self.start_from)
        except ValueError as error:
            raise ValueError(str(error).replace("which=", "start_from=", 1)) from None
        for name in ("epochs", "learning_rate"):
            check_above(name, getattr(self, name))

    @property
    def devices(self) -> int:
        """How many devices a run of one process asks for where it can force them, on a CPU."""
        return max(self.workers, 1) * self.devices_per_worker

    @property
    def devices_per_worker(self) -> int:
        """Those that its arrays are split over, and as many again to overlap."""
        return self.mesh.devices * (2 if self.overlap == "devices" else 1)

    @property
    def rescaled(self) -> tuple[int, float]:
        """Batch size and learning rate, changed where the run has not its base workers."""
        scale = self.workers / self.base_workers if self.base_workers else 1.0
        if self.rescale == "rate":
            return self.batch_size, self.learning_rate * scale
        part = self.batch_size // self.microbatches
        return self.microbatches * max(1, round(part / scale)), self.learning_rate

    def plain(self) -> dict[str, Any]:
        """The whole configuration as plain JSON types; `from_plain` reads it back."""
        plain = dataclasses.asdict(self)
        plain |= {slot: getattr(self, slot).plain() for slot in SLOTS}
        for name in _UNLESS_DEFAULT:
            if plain[name] == getattr(Config, name):
                del plain[name]
        if self.start is None:  # as in the runs that were made before there was one
            plain = {name: value for name, value in plain.items() if name not in _OF_START}
        if self.lora == Lora():
            del plain["lora"]
        if self.teacher.factory == "none":
            del plain["teacher"]
        if self.stages.factory == "none":
            del plain["stages"]
        if self.algorithm == component("algorithm", "none"):  # as before there were any
            plain = {name: value for name, value in plain.items() if name not in _OF_ALGORITHM}
        return json.loads(json.dumps(plain))  # lists for tuples, as they are read back


def from_plain(plain: Mapping[str, Any]) -> Config:
    """The configuration that `Config.plain` wrote down.

    Raises:
        ValueError: for a key, a factory or an option that does not exist, with the nearest name.
    """
    fields = {field.name: field for field in dataclasses.fields(Config)}
    for name in plain:
        lookup(fields, name, "config key")
    parts = {slot: read_plain(slot, plain[slot]) for slot in SLOTS if slot in plain}
    nested = {kind.__name__.lower(): kind for kind in (Augment, Clock, Mesh, Federated, Lora)}
    read: dict[str, Any] = {name: kind(**plain.get(name, {})) for name, kind in nested.items()}
    read |= {name: tuple(plain[name]) for name in ("start_prefix",) if name in plain}
    read |= {name: new[plain[name]] for name, new in OLD_VALUES.items() if plain.get(name) in new}
    values: dict[str, Any] = {**plain, **parts, **read}
    return Config(**values)


def completed(plain: Mapping[str, Any]) -> Mapping[str, Any]:
    """What `Config.plain` of an earlier version wrote down, with the defaults of what is new.

    Example:
        >>> of_digits = {"data": component("data", "digits"), "model": component("model", "mlp")}
        >>> plain = Config(**of_digits).plain()
        >>> clock = {name: value for name, value in plain["clock"].items() if name != "spread"}
        >>> completed(plain | {"clock": clock}) == plain
        True
    """
    try:
        return from_plain(plain).plain()
    except (TypeError, ValueError):  # of something that is no more, or no whole configuration
        return plain


def read_run(file: str | Path) -> Config:
    """The configuration of a run, of its `config.json` on a disk or in a bucket.

    Raises:
        ValueError: if the file is none, or as `from_plain`.
    """
    file = storage.path("config", file)
    try:
        return from_plain(current_config(json.loads(storage.read(file)), file)["config"])
    except (*_NO_JSON, KeyError, TypeError, AttributeError):
        raise ValueError(f"{str(file)!r} is not the config.json of a run") from None
