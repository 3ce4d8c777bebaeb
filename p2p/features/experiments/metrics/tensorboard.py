"""The source for the scalars in a TensorBoard event file.

The file is a sequence of TFRecords: a 64-bit length, the length's checksum, an ``Event`` in protobuf encoding, and the
event's checksum. The field numbers are those of ``event.proto``, ``summary.proto`` and ``tensor.proto`` in TensorBoard.
"""

from __future__ import annotations

import math
import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

from coordination.reads.experiments.curves import ReportedSample
from p2p.features.experiments.metrics.source import BLOCK_BYTES, UnreadableSource
from p2p.job_folder.small_files import opened
from p2p.transfer.content import read_fully

IN_NAME = "tfevents"  # the rule by which TensorBoard recognizes its files
LARGEST_EVENT = 4 << 20  # a larger one is an image, a graph or similar, and is skipped unread
SPLITS = frozenset({"train", "training", "val", "valid", "validation", "eval", "test"})
_HEADER, _CHECKSUM_BYTES = struct.Struct("<QI"), 4
_WALL_TIME, _STEP, _SUMMARY = 1, 2, 5  # of Event
_TAG, _SIMPLE_VALUE, _TENSOR, _METADATA = 1, 2, 8, 9  # of Summary.Value
_DTYPE, _SHAPE, _CONTENT = 1, 2, 4  # of TensorProto
_CONTENT_OF_PLUGIN, _EXPERIMENT, _METRIC_INFOS = 2, 2, 5  # of PluginData, HParamsPluginData and Experiment
# By dtype: the format of the tensor's raw content, and the field that has the value otherwise.
_DTYPES = {1: ("<f", 5), 2: ("<d", 6), 3: ("<i", 7), 9: ("<q", 10)}
HPARAMS = "_hparams_/"
LIGHTNING = ("hp_metric", -1)  # written unless the program names its own metrics
MOST_HELD = 10_000


class EventFile:
    kind = "tensorboard"

    def __init__(self, path: str) -> None:
        self._path, self._folder, self._offset = path, path.rpartition("/")[0], 0
        self.problems: dict[str, None] = {}
        self._placeholders = Placeholders()

    def read(self, *, final: bool) -> list[ReportedSample] | None:
        with opened(self._path) as handle:
            events = self._next_events(handle) if handle is not None else None
        scalars: list[Scalar] = []
        for event in events or ():
            with suppress(ValueError, TypeError, IndexError, struct.error):  # the next record is intact
                scalars += self._scalars(event)
        scalars += self._placeholders.flush(final=final and events is None)
        if final and events is None and (tags := self._placeholders.without_values()):
            self.problems[f"has only a placeholder for {tags[0]!r}, which was skipped"] = None
        return self._samples(scalars) if scalars or events is not None else None

    def _samples(self, scalars: list[Scalar]) -> list[ReportedSample]:
        """Writers use one event for each scalar, so those of one step are joined."""
        samples: list[ReportedSample] = []
        numbers: dict[str, float] = {}
        for at, step, tag, value in scalars:
            if (name := metric_name(self._folder, tag)) == "step":
                continue
            if numbers.get("step") != step or name in numbers:
                samples.append(ReportedSample(at, numbers := {"step": step}))
            numbers[name], samples[-1] = value, ReportedSample(at, numbers)
        return samples

    def _next_events(self, handle: int) -> list[bytes] | None:
        """The complete records that start in the next block, or None if there is none."""
        size, start = os.fstat(handle).st_size, self._offset
        block, events = os.pread(handle, BLOCK_BYTES, start), []
        while (at := self._offset - start) + _HEADER.size <= len(block):
            length, checksum = _HEADER.unpack_from(block, at)
            if checksum != _checksum(length):
                if at:
                    break
                raise UnreadableSource(f"is corrupt after {start:,} bytes")
            at += _HEADER.size
            if start + at + length + _CHECKSUM_BYTES > size:
                break
            if at + length <= len(block):
                events.append(block[at : at + length])
            elif length <= LARGEST_EVENT:
                events.append(read_fully(handle, length, start + at))
            self._offset = start + at + length + _CHECKSUM_BYTES
        return events if self._offset > start else None

    def _scalars(self, data: bytes) -> list[Scalar]:
        event, scalars = dict(_fields(data)), list[Scalar]()
        at, step = struct.unpack("<d", event.get(_WALL_TIME, bytes(8)))[0], _signed(event.get(_STEP, 0))
        for _, encoded in _fields(event.get(_SUMMARY, b"")):
            value = dict(_fields(encoded))
            if (tag := bytes(value.get(_TAG, b"")).decode(errors="replace")).startswith(HPARAMS):
                scalars += self._placeholders.add_hparams(tag, _declared_metrics(value))
            elif tag and (number := _scalar(value)) is not None:
                scalars += self._placeholders.add(Scalar(at, step, tag, number))
        return scalars


def _declared_metrics(value: dict[int, Any]) -> set[str] | None:
    """The tags of the metrics that a value of the hparams plugin declares, or None if it has no content."""
    if not (content := _nested(value.get(_METADATA, b""), 1, _CONTENT_OF_PLUGIN)):
        return None
    infos = (info for field, info in _fields(_nested(content, _EXPERIMENT)) if field == _METRIC_INFOS)
    return {_nested(info, 1, 2).decode(errors="replace") for info in infos}  # MetricInfo.name.tag


def _nested(data: bytes, *path: int) -> bytes:
    for field in path:
        if not isinstance(data := dict(_fields(data)).get(field, b""), bytes):
            raise TypeError("not a message")
    return data


def metric_name(folder: str, tag: str) -> str:
    """The tag, with the part of the folder's name that tells curves with the same tag apart. Other parts, such as a
    time or a version, would give each run different metrics."""
    parent, _, name = folder.rpartition("/")
    if name.startswith(prefix := tag.replace("/", "_") + "_") and not name.removeprefix(prefix)[:1].isdigit():
        return f"{tag}/{name.removeprefix(prefix)}"  # add_scalars of PyTorch
    if parent.endswith(f"/{tag}"):
        return f"{tag}/{name}"  # add_scalars of tensorboardX
    return f"{name}/{tag}" if name in SPLITS and not tag.startswith(name) else tag  # Keras


def _scalar(value: dict[int, Any]) -> float | None:
    if _SIMPLE_VALUE in value:
        return _number("<f", value[_SIMPLE_VALUE])
    if _TENSOR not in value:
        return None
    plugin = dict(_fields(dict(_fields(value.get(_METADATA, b""))).get(1, b""))).get(1, b"scalars")
    tensor = dict(_fields(value[_TENSOR]))
    if plugin != b"scalars" or tensor.get(_SHAPE) or tensor.get(_DTYPE) not in _DTYPES:
        return None
    layout, field = _DTYPES[tensor[_DTYPE]]
    if _CONTENT in tensor or layout in ("<f", "<d"):
        return _number(layout, tensor.get(_CONTENT) or tensor.get(field) or bytes(struct.calcsize(layout)))
    packed = tensor.get(field, 0)
    return _signed(packed if isinstance(packed, int) else _varint(packed, 0)[0])


def _number(layout: str, data: bytes) -> float:
    """A 32-bit float gets the fewest digits that identify it, so that 0.1 is not shown as 0.10000000149."""
    number: float = struct.unpack(layout, data)[0]
    if layout == "<f" and abs(number) < 1e38:
        for digits in (6, 7, 8):
            if struct.pack(layout, short := float(f"{number:.{digits}g}")) == data:
                return short
    return number


def _fields(data: bytes) -> Iterator[tuple[int, Any]]:
    """The fields of a protobuf message: a varint as a number, and anything else as bytes."""
    at = 0
    while at < len(data):
        key, at = _varint(data, at)
        if key & 7 == 0:
            number, at = _varint(data, at)
            yield key >> 3, number
            continue
        length, at = _varint(data, at) if key & 7 == 2 else (8 if key & 7 == 1 else 4, at)
        yield key >> 3, data[at : at + length]
        at += length


def _varint(data: bytes, at: int) -> tuple[int, int]:
    if data[at] < 0x80:
        return data[at], at + 1
    number = 0
    for n in range(10):
        number |= (data[at + n] & 0x7F) << (7 * n)
        if data[at + n] < 0x80:
            return number, at + n + 1
    raise ValueError("a varint has at most ten bytes")


def _signed(number: int) -> int:
    return number - (1 << 64) if number >> 63 else number


@lru_cache(maxsize=1_024)
def _checksum(length: int) -> int:
    """The masked CRC-32C of a record's length."""
    crc = 0xFFFFFFFF
    for byte in length.to_bytes(8, "little"):
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    crc ^= 0xFFFFFFFF
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF


class Scalar(NamedTuple):
    at: float
    step: int
    tag: str
    value: float

    @property
    def looks_made_up(self) -> bool:
        return not math.isfinite(self.value) or self.value in (0, -1)


class Placeholders:
    """Removes the placeholders among the scalars of one TensorBoard file. Pure.

    TensorBoard lists a metric beside the hyperparameters only if it has a value, so programs write one at step 0:
    Lightning just before the ``_hparams_`` events that declare the metric, and PyTorch just after them. PyTorch's
    ``add_hparams`` is also used for final results. Such a value is therefore kept if it is the only one of its tag,
    unless it looks made up.

    Each method returns the scalars that are now known to be real.
    """

    def __init__(self) -> None:
        self._recent: dict[str, Scalar] = {}  # of step 0; the hyperparameters may follow
        self._declared: set[str] | None = None  # None if the events do not say
        self._is_after_hparams = False
        self._suspects: dict[str, Scalar] = {}  # until their tag has another value
        self._tags: set[str] = set()  # that have real values

    def add(self, scalar: Scalar) -> list[Scalar]:
        if (scalar.tag, scalar.value) == LIGHTNING:
            self._is_after_hparams = False
            return []
        if (
            scalar.step == 0
            and self._is_after_hparams
            and scalar.tag not in self._suspects
            and self._is_suspect(scalar)
        ):
            self._suspects[scalar.tag] = scalar
            return []
        self._is_after_hparams &= scalar.step == 0 and scalar.tag not in self._suspects
        self._suspects.pop(scalar.tag, None)
        if scalar.step != 0:
            return self._real([*self._take_recent(), scalar])
        earlier = self._take_recent() if scalar.tag in self._recent or len(self._recent) >= MOST_HELD else []
        self._recent[scalar.tag] = scalar
        return self._real(earlier)

    def add_hparams(self, tag: str, declared: set[str] | None) -> list[Scalar]:
        if tag.endswith("/experiment"):
            self._declared = declared
        # TensorFlow writes no placeholders, and ends its session only after the training.
        self._is_after_hparams = declared is None or tag.endswith("/session_end_info")
        recent = self._take_recent()
        suspects = {scalar.tag: scalar for scalar in recent if self._is_suspect(scalar)}
        self._suspects |= suspects
        return self._real([scalar for scalar in recent if scalar.tag not in suspects])

    def flush(self, *, final: bool) -> list[Scalar]:
        """Call after each block. A writer flushes a placeholder together with its hyperparameters, or nearly so."""
        if not final:
            return self._real(
                [self._recent.pop(tag) for tag, scalar in list(self._recent.items()) if not scalar.looks_made_up]
            )
        results = [tag for tag, scalar in self._suspects.items() if not scalar.looks_made_up and tag not in self._tags]
        return self._real([*self._take_recent(), *map(self._suspects.pop, results)])

    def without_values(self) -> list[str]:
        return [tag for tag in self._suspects if tag not in self._tags]

    def _is_suspect(self, scalar: Scalar) -> bool:
        if self._declared is not None:
            return scalar.tag in self._declared
        return scalar.looks_made_up or (abs(scalar.value) >= 100 and scalar.value == int(scalar.value))

    def _take_recent(self) -> list[Scalar]:
        recent, self._recent = self._recent, {}
        return list(recent.values())

    def _real(self, scalars: list[Scalar]) -> list[Scalar]:
        if len(self._tags) < MOST_HELD:
            self._tags.update(scalar.tag for scalar in scalars)
        return scalars
