"""Messages of the service: JSON and plain arrays of numbers, of bounded size. No pickle, no code.

    frame = head | fields | arrays;  head = magic "jxd1", bytes of fields (u32), of arrays (u64)

Integers of the head are big-endian; `fields` is a JSON object with "kind" and, as "arrays", each
one's [name, type, shape]; the arrays follow in that order, row by row, little-endian.
"""

import json
import math
import struct
from collections.abc import Mapping
from typing import Any, NamedTuple

import ml_dtypes
import numpy as np

Bytes = bytes | bytearray | memoryview

MAGIC = b"jxd1"
HEAD = struct.Struct("!4sIQ")
MOST_FIELDS = 1 << 16
"""Bytes of a message's fields, at most."""

MOST_BYTES = 1 << 26
"""Bytes of its arrays, at most, unless who listens allows more or less."""

_MOST_ARRAYS, _MOST_AXES = 8, 8
_NUMBERS = "bool uint8 int8 uint16 int16 uint32 int32 uint64 int64 float16 float32 float64"
TYPES = {name: np.dtype(name) for name in _NUMBERS.split()}
TYPES["bfloat16"] = np.dtype(ml_dtypes.bfloat16)
"""The types of numbers that travel, by name."""


class MessageError(ValueError):
    """What came is no message, or not the one that was expected."""


class Message(NamedTuple):
    """One message.

    Attributes:
        kind: what it is.
        fields: further plain JSON values.
        arrays: arrays of numbers by name.
    """

    kind: str
    fields: Mapping[str, Any] = {}
    arrays: Mapping[str, np.ndarray] = {}

    def get(self, name: str, kind: type) -> Any:
        """A field of that type.

        Raises:
            MessageError: if there is none.
        """
        value = self.fields.get(name)
        if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
            raise MessageError(f"{self.kind}: {name}={value!r}: allowed is {kind.__name__}")
        return value


def encode(message: Message) -> list[Bytes]:
    """The bytes of a message, in parts that are sent one after the other.

    Raises:
        MessageError: if its fields are too long, or an array is of a type that does not travel.

    Example:
        >>> parts = encode(Message("labels", {"id": 3}, {"x": np.zeros((2, 4), np.uint8)}))
        >>> sum(map(len, parts)) == HEAD.size + len(parts[0]) - HEAD.size + 8
        True
    """
    names = {kind: name for name, kind in TYPES.items()}
    listed, parts, total = [], [], 0
    for name, array in message.arrays.items():
        if array.dtype not in names:
            raise MessageError(f"{name}={array.dtype}: allowed are {', '.join(TYPES)}")
        listed.append([name, names[array.dtype], list(array.shape)])
        parts.append(np.ascontiguousarray(array).reshape(-1).view(np.uint8).data)
        total += array.nbytes
    fields = {**message.fields, "kind": message.kind, "arrays": listed}
    text = json.dumps(fields, separators=(",", ":"), allow_nan=False).encode()
    if len(text) > MOST_FIELDS:
        raise MessageError(f"fields of {len(text)} bytes: allowed are up to {MOST_FIELDS}")
    return [HEAD.pack(MAGIC, len(text), total) + text, *parts]


def read_head(head: Bytes, most: int) -> tuple[int, int]:
    """The bytes of the fields and of the arrays that follow a head.

    Args:
        head: `HEAD.size` bytes.
        most: bytes of arrays that are allowed.

    Raises:
        MessageError: if it is none, or announces too much; nothing was allocated for it.
    """
    magic, fields, arrays = HEAD.unpack(head)
    if magic != MAGIC:
        raise MessageError(f"begins with {magic!r}: allowed are messages of jaxdist ({MAGIC!r})")
    if fields > MOST_FIELDS or arrays > most:
        raise MessageError(
            f"of {fields} and {arrays} bytes: allowed are up to {MOST_FIELDS} of fields and {most} "
            f"of arrays"
        )
    return fields, arrays


def decode(text: bytes | bytearray, data: Bytes) -> Message:
    """The message of these fields and arrays.

    Raises:
        MessageError: if they are none.

    Example:
        >>> parts = encode(Message("labels", {"id": 3}, {"x": np.arange(4, dtype=np.int16)}))
        >>> message = decode(bytes(parts[0])[HEAD.size:], bytes(parts[1]))
        >>> message.kind, message.get("id", int), message.arrays["x"].tolist()
        ('labels', 3, [0, 1, 2, 3])
    """
    try:
        fields = json.loads(text, parse_constant=_refuse)
    except (ValueError, RecursionError):
        raise MessageError("fields are no JSON") from None
    if not isinstance(fields, dict) or not isinstance(kind := fields.pop("kind", None), str):
        raise MessageError("fields are no JSON object with a kind")
    listed = fields.pop("arrays", [])
    if not isinstance(listed, list) or len(listed) > _MOST_ARRAYS:
        raise MessageError(f"{kind[:40]}: arrays: allowed is a list of up to {_MOST_ARRAYS}")
    arrays, at = {}, 0
    for entry in listed:
        name, type_, shape = _checked(entry)
        end = at + math.prod(shape) * type_.itemsize
        if end > len(data):
            raise MessageError(f"arrays of {end} bytes or more, {len(data)} came")
        arrays[name] = np.frombuffer(data, type_, math.prod(shape), at).reshape(shape)
        at = end
    if at != len(data):
        raise MessageError(f"arrays of {at} bytes, {len(data)} came")
    return Message(kind, fields, arrays)


def _checked(entry: Any) -> tuple[str, np.dtype, list[int]]:
    if isinstance(entry, list) and len(entry) == 3:
        name, kind, shape = entry
        if (
            isinstance(name, str)
            and isinstance(kind, str)
            and kind in TYPES
            and isinstance(shape, list)
            and len(shape) <= _MOST_AXES
            and all(type(n) is int and 0 <= n < 1 << 40 for n in shape)
        ):
            return name, TYPES[kind], shape
    raise MessageError("an array is no [name, type, shape]")


def _refuse(constant: str) -> Any:
    raise ValueError(constant)
