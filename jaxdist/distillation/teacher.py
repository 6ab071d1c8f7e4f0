"""A teacher: soft labels of a trained model, for whoever asks."""

import hashlib
import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist.data import Dataset
from jaxdist.distillation.coordinator import Member
from jaxdist.distillation.messages import MOST_BYTES, TYPES, Message, MessageError
from jaxdist.distillation.server import Server

_PROGRAMS = 8  # compiled ones that are kept, each for one shape of a request

Labels = dict[str, np.ndarray]


class Serves(NamedTuple):
    """What a teacher serves.

    Attributes:
        version: of the models; teachers of one version give the same labels, bit for bit where
            they run on the same kind of machine.
        classes: K, the number of classes or the size of the vocabulary.
        input_shape: of one example.
        scale: what the model divides its inputs by, as `Dataset.scale`; None if that is unknown or
            it does not normalise them.
    """

    version: str
    classes: int
    input_shape: tuple[int, ...]
    scale: float | None = None

    def plain(self) -> dict[str, Any]:
        """As JSON types."""
        known = {name: value for name, value in self._asdict().items() if value is not None}
        return {**known, "input_shape": list(self.input_shape)}


def input_scale(dataset: Dataset) -> float | None:
    """A data set's `Serves.scale`."""
    return float(dataset.scale) if dataset.mean else None


def invalid_examples(log_probs: np.ndarray) -> np.ndarray:
    """The indices of the examples `[B, ..., K]` whose logits give no distribution.

    These have a NaN, +inf, or only -inf. Elsewhere -inf is valid: it rules out a class.

    Example:
        >>> invalid_examples(np.array([[0, np.nan], [0, -np.inf], [-np.inf, -np.inf]])).tolist()
        [0, 2]
    """
    with np.errstate(over="ignore"):  # to infinity, as in the student's loss
        valid = np.isfinite(log_probs.astype(np.float32).max(-1))
    return np.flatnonzero(~valid.all(tuple(range(1, valid.ndim))))


def log_mean(logits: Sequence[jax.Array]) -> jax.Array:
    """The log of the mean of the distributions of several models: an ensemble's answer.

        log p = logsumexp_m(log softmax(z_m)) - log M

    Args:
        logits: of each model, `[..., K]`.

    Returns:
        Log-probabilities `[..., K]` in float32.

    Example:
        >>> two = jnp.log(jnp.array([[0.5, 0.5], [0.9, 0.1]]))
        >>> np.exp(np.asarray(log_mean([two[:1], two[1:]]), float)).round(4).tolist()
        [[0.7, 0.3]]

    Reference: the mean of probabilities as in the released code of EMENet, read there.
    """
    each = [jax.nn.log_softmax(z.astype(jnp.float32)) for z in logits]
    if len(each) == 1:
        return each[0]
    return jax.nn.logsumexp(jnp.stack(each), 0) - np.float32(np.log(len(each)))


def make_label(
    predicts: Sequence[Callable[..., jax.Array]], points: Sequence[Any]
) -> Callable[[np.ndarray, int], Labels]:
    """What gives the soft labels of one model or an ensemble.

    Args:
        predicts: `predict(params, state, (x,)) -> logits [B, ..., K]` of each.
        points: (params, state) of each.

    Returns:
        `label(x, top)`: "log_probs" in bfloat16, `[B, ..., K]`, or `[B, ..., top]` of the likeliest
        classes with their "classes", if `top` is above 0. It is compiled for each shape.
    """

    def label(points, x, top):
        log_p = log_mean([f(*point, (x,)) for f, point in zip(predicts, points, strict=True)])
        if not top:
            return {"log_probs": log_p.astype(jnp.bfloat16)}
        values, classes = lax.top_k(log_p, top)
        return {
            "log_probs": values.astype(jnp.bfloat16),
            "classes": classes.astype(class_type(log_p.shape[-1])),
        }

    compiled: OrderedDict[Any, Callable] = OrderedDict()
    lock = threading.Lock()

    def of(x, top):
        key = x.shape, x.dtype, top
        with lock:
            program = compiled.get(key)
        if program is None:  # other shapes are answered meanwhile
            program = jax.jit(label, static_argnums=2).lower(points, x, top).compile()
        with lock:
            compiled[key] = program
            compiled.move_to_end(key)
            if len(compiled) > _PROGRAMS:
                compiled.popitem(last=False)
        return {name: np.asarray(each) for name, each in program(points, x).items()}

    return of


def places(y: np.ndarray) -> tuple[int, ...]:
    """The shape of what has soft labels of its own in an example.

    With integers y `[B, ...]` each of them has; with real numbers, as of `tasks.multitask`, the
    example as a whole.
    """
    return y.shape[1:] if np.issubdtype(y.dtype, np.integer) else ()


def class_type(classes: int) -> np.dtype:
    """The type that classes have as soft labels."""
    return np.dtype(np.int16 if classes < 1 << 15 else np.int32)


def digest(*parts: bytes | str) -> str:
    """A version: 16 hexadecimal digits of what decides the labels."""
    made = hashlib.sha256()
    for part in parts:
        data = part.encode() if isinstance(part, str) else part
        made.update(len(data).to_bytes(8, "big") + data)
    return made.hexdigest()[:16]


class Teacher:
    """Serves soft labels until it is closed, and is a member at a coordinator if there is one.

    It answers one request at a time, in the order in which they come; that of a student that is
    gone meanwhile is answered to nobody.

    Args:
        label: `label(x, top) -> Labels`, as `make_label` gives it. Requests go through it one at a
            time; the first of a shape, which compiles, beside them.
        serves: what it serves.
        host: where it listens.
        port: 0 for any free one.
        secret: as of `Server`.
        coordinator: the address of the coordinator, or None.
        say: gets a line when the coordinator is lost, or refuses it.

    Raises:
        ValueError: as `Server`.
    """

    def __init__(
        self,
        label: Callable[[np.ndarray, int], Labels],
        serves: Serves,
        *,
        host: str = "127.0.0.1",
        port: int = 0,
        secret: bytes | None = None,
        coordinator: str | None = None,
        say: Callable[[str], None] = lambda line: None,
        most: int = MOST_BYTES,
    ):
        self._label, self._serves, self._say = label, serves, say
        self._one = threading.Lock()
        self._ended = threading.Event()
        member = None if coordinator is None else Member(coordinator, secret)
        self._server = Server(
            lambda _: _Session(self), host=host, port=port, secret=secret, most=most
        )
        self._thread = None
        if member is not None:
            self._thread = threading.Thread(target=self._beat, args=(member,), daemon=True)
            self._thread.start()

    @property
    def address(self) -> str:
        """Where it listens, "host:port"."""
        return self._server.address

    def close(self) -> None:
        """Ends it."""
        self._ended.set()
        if self._thread is not None:
            self._thread.join()
        self._server.close()

    def __enter__(self) -> "Teacher":
        return self

    def __exit__(self, *_) -> None:
        self.close()

    def _beat(self, member: Member) -> None:
        fields = {"address": self.address, "serves": self._serves.plain()}
        said = ""
        while not self._ended.is_set():
            try:
                member.beat(lambda _: Message("teach", fields))
                now = f"is known at the coordinator {member.address}"
            except (OSError, ValueError) as error:
                now = f"coordinator {member.address}: {error}; goes on trying"
            if now != said:
                self._say(now)
            said = now
            self._ended.wait(member.pause)
        member.leave()


class _Session:
    def __init__(self, teacher: Teacher):
        self._of = teacher

    def answer(self, message: Message) -> Message:
        if message.kind == "serves":
            return Message("serves", self._of._serves.plain())
        if message.kind not in ("prepare", "label"):
            raise MessageError(f"a teacher was asked for {message.kind[:40]!r}")
        top, number = message.get("top", int), message.get("id", int)
        serves = self._of._serves
        if not 0 <= top <= serves.classes:
            raise MessageError(f"top={top}: allowed are 0 to {serves.classes} classes")
        if message.kind == "prepare":
            kind, shape = message.get("type", str), tuple(message.get("shape", list))
            self._check(kind, shape)
            x = np.zeros(shape, TYPES[kind])
            self._of._label(x, top)  # compiles; others are answered meanwhile
            return Message("prepared", {"id": number})
        x = message.arrays.get("x", np.zeros(0))
        self._check(str(x.dtype), x.shape)
        with self._of._one:
            labels = self._of._label(x, top)
        return Message("labels", {"id": number}, labels)

    def _check(self, kind: str, shape: tuple[Any, ...]) -> None:
        """So that nothing is compiled, or allocated, that no student would ask for."""
        wanted = list(self._of._serves.input_shape)
        right = len(shape) == 1 + len(wanted) and list(shape[1:]) == wanted
        if kind not in TYPES or not right or type(shape[0]) is not int:
            given = f"x={kind[:20]} {str(list(shape))[:80]}"
            raise MessageError(f"{given}: allowed is [B, {', '.join(map(str, wanted))}]")
        size = np.prod(shape, dtype=object) * TYPES[kind].itemsize
        if not 0 < size <= MOST_BYTES:
            raise MessageError(f"x of {shape[0]} examples: allowed are 1 to {MOST_BYTES} bytes")

    def end(self) -> None:
        pass
