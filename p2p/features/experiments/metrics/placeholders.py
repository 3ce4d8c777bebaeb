"""Removes the placeholders among the scalars of one TensorBoard file. Pure.

TensorBoard lists a metric beside the hyperparameters only if it has a value, so programs write one at step 0: Lightning
just before the ``_hparams_`` events that declare the metric, and PyTorch just after them. PyTorch's ``add_hparams`` is
also used for final results. Such a value is therefore kept if it is the only one of its tag, unless it looks made up.
"""

from __future__ import annotations

import math
from typing import NamedTuple

HPARAMS = "_hparams_/"
LIGHTNING = ("hp_metric", -1)  # written unless the program names its own metrics
MOST_HELD = 10_000


class Scalar(NamedTuple):
    at: float
    step: int
    tag: str
    value: float

    @property
    def looks_made_up(self) -> bool:
        return not math.isfinite(self.value) or self.value in (0, -1)


class Placeholders:
    """Each method returns the scalars that are now known to be real."""

    def __init__(self) -> None:
        self._recent: dict[str, Scalar] = {}  # of step 0; the hyperparameters may follow
        self._declared: set[str] | None = None  # None if the events do not say
        self._is_after_hparams = False
        self._suspects: dict[str, Scalar] = {}  # until their tag has another value
        self._tags: set[str] = set()  # that have real values

    def add(self, one: Scalar) -> list[Scalar]:
        if (one.tag, one.value) == LIGHTNING:
            self._is_after_hparams = False
            return []
        if one.step == 0 and self._is_after_hparams and one.tag not in self._suspects and self._is_suspect(one):
            self._suspects[one.tag] = one
            return []
        self._is_after_hparams &= one.step == 0 and one.tag not in self._suspects
        self._suspects.pop(one.tag, None)
        if one.step != 0:
            return self._real([*self._take_recent(), one])
        earlier = self._take_recent() if one.tag in self._recent or len(self._recent) >= MOST_HELD else []
        self._recent[one.tag] = one
        return self._real(earlier)

    def add_hparams(self, tag: str, declared: set[str] | None) -> list[Scalar]:
        if tag.endswith("/experiment"):
            self._declared = declared
        # TensorFlow writes no placeholders, and ends its session only after the training.
        self._is_after_hparams = declared is None or tag.endswith("/session_end_info")
        recent = self._take_recent()
        suspects = {one.tag: one for one in recent if self._is_suspect(one)}
        self._suspects |= suspects
        return self._real([one for one in recent if one.tag not in suspects])

    def flush(self, *, final: bool) -> list[Scalar]:
        """Call after each block. A writer flushes a placeholder together with its hyperparameters, or nearly so."""
        if not final:
            return self._real(
                [self._recent.pop(tag) for tag, one in list(self._recent.items()) if not one.looks_made_up]
            )
        results = [tag for tag, one in self._suspects.items() if not one.looks_made_up and tag not in self._tags]
        return self._real([*self._take_recent(), *map(self._suspects.pop, results)])

    def without_values(self) -> list[str]:
        return [tag for tag in self._suspects if tag not in self._tags]

    def _is_suspect(self, one: Scalar) -> bool:
        if self._declared is not None:
            return one.tag in self._declared
        return one.looks_made_up or (abs(one.value) >= 100 and one.value == int(one.value))

    def _take_recent(self) -> list[Scalar]:
        recent, self._recent = self._recent, {}
        return list(recent.values())

    def _real(self, scalars: list[Scalar]) -> list[Scalar]:
        if len(self._tags) < MOST_HELD:
            self._tags.update(one.tag for one in scalars)
        return scalars
