"""Parses one frame of a progress bar of tqdm or Keras. Pure. Every pattern has a bounded length."""

from __future__ import annotations

import re
from typing import NamedTuple

from p2p.features.experiments.metrics.printed_lines import ESCAPE

LONGEST_LINE = 600
LONGEST_LABEL = 40
_CURSOR_UP = "\x1b[A"  # follows each frame of a bar that tqdm draws below another
_COUNT = r"(?P<done>\d{1,12})/(?P<total>\d{1,12})"
_TQDM = re.compile(rf"\d{{1,3}}%(?:\|[^|]{{0,400}}\|)? {_COUNT} \[")
_KERAS = re.compile(rf" {{0,12}}{_COUNT} (?:━{{10}}|\[[=>.]{{10}})")
_EPOCH = re.compile(r"(?i)\bepoch[ :=#\[(]{0,6}(\d{1,9})(?!\.?\d)(?: ?(?:/|of) ?(\d{1,9}))?")
_HEADING = re.compile(r"Epoch (\d{1,9})/(\d{1,9})")
_SIDE_LABEL = re.compile(r"(?i)eval|val(id|\b)|test|sanity|predict|(down|up)?load|fetch|writing|saving")
_SIDE_UNIT = re.compile(r"B/s|s/B\b| examples")  # of transfers, and of Hugging Face's datasets
_MEASUREMENT = re.compile(r"\d\.\d")


class Epoch(NamedTuple):
    number: int
    total: int | None


class ProgressBarFrame(NamedTuple):
    label: str  # empty if it has numbers, which change between frames
    done: int
    total: int
    epoch: Epoch | None
    is_side_work: bool  # such as an evaluation, a download or an inner loop

    @property
    def key(self) -> tuple[str, int]:
        """The same for all frames of a bar."""
        return self.label, self.total


def parse(line: str) -> ProgressBarFrame | None:
    text = ESCAPE.sub("", line[:LONGEST_LINE])
    found = _TQDM.search(text) if "%" in text else None
    found = found or _KERAS.match(text)
    if found is None:
        return None
    done, total = int(found["done"]), int(found["total"])
    if not total or done > total:
        return None
    description = text[: found.start()]
    label = _EPOCH.sub("", description).strip(" :|,-[]()")
    has_side_label = _SIDE_LABEL.match(label) and not _MEASUREMENT.search(label)  # unlike "val loss 0.31"
    is_side_work = bool(has_side_label or _CURSOR_UP in line or _SIDE_UNIT.search(text, found.end()))
    if any(map(str.isdigit, label)) or not label.isprintable() or len(label) > LONGEST_LABEL:
        label = ""
    return ProgressBarFrame(label, done, total, _epoch(_EPOCH.search(description)), is_side_work)


def heading(line: str) -> Epoch | None:
    """The epoch in a line such as ``Epoch 3/10``, which Keras prints above its bar."""
    return _epoch(_HEADING.fullmatch(line))


def _epoch(found: re.Match[str] | None) -> Epoch | None:
    return None if found is None else Epoch(int(found[1]), int(found[2] or 0) or None)
