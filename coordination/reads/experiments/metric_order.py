"""The order in which screens show metrics. It is guessed from their names, so it never ranks runs. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from enum import IntEnum, auto
from typing import Annotated

from coordination.jobs.experiments import halving
from coordination.jobs.experiments.direction import by_name
from coordination.reads.experiments.curves import STEPS, TOTALS
from coordination.responses import says

DisplayOrder = Annotated[
    list[str], says("names of the metrics in the order for a screen: the objective, validation metrics, then the loss")
]

_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_VALIDATION = frozenset({"val", "valid", "validation", "eval", "evaluation", "dev", "test"})
_QUALIFIERS = _VALIDATION | {"train", "training", "total", "epoch", "step", "batch", "mean", "avg"}
_BOOKKEEPING = re.compile(
    r"\b(runtime|seconds?|sec|flos|fps|num|lr|learning rate|hp metric)\b|\b(time|duration|tokens|samples|steps)$"
)


class _Group(IntEnum):
    OBJECTIVE = auto()
    VALIDATION_LOSS = auto()
    VALIDATION_SCORE = auto()
    LOSS = auto()
    OTHER_VALIDATION = auto()  # such as eval_entropy, of which a trainer may log enough to hide the loss
    SCORE = auto()
    OTHER = auto()
    BOOKKEEPING = auto()


def for_display(names: Iterable[str], objectives: Collection[str] = ()) -> list[str]:
    """The distinct names, the most important first. Names of equal importance keep their order."""
    return sorted(dict.fromkeys(names), key=lambda name: _Group.OBJECTIVE if name in objectives else _group(name))


def objectives_of(rules: Iterable[str | None]) -> set[str]:
    """The metrics that these values of `stop_early` name."""
    return {halving.parse(rule).objective.metric for rule in set(rules) if rule}


def _group(name: str) -> _Group:
    words = [word.lower() for word in _WORD.findall(name)]
    if name.rpartition("/")[2] in (*STEPS, *TOTALS) or _BOOKKEEPING.search(" ".join(words)):
        return _Group.BOOKKEEPING
    subject = set(words) - _QUALIFIERS
    is_validation = not _VALIDATION.isdisjoint(words)
    if subject == {"loss"} or (is_validation and not subject):  # a bare "val" is usually a loss too
        return _Group.VALIDATION_LOSS if is_validation else _Group.LOSS
    if by_name(name):
        return _Group.VALIDATION_SCORE if is_validation else _Group.SCORE
    return _Group.OTHER_VALIDATION if is_validation else _Group.OTHER
