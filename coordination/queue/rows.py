"""Many named tuples at once. Calling their class takes three times as long for each, and a job is half a dozen."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import repeat
from typing import Any, TypeVar

Named = TypeVar("Named", bound=tuple[Any, ...])


def rows_as(kind: type[Named], rows: Iterable[Iterable[Any]]) -> list[Named]:
    """These rows as tuples of this kind. Each must have all of its fields, for nothing is checked."""
    return list(map(tuple.__new__, repeat(kind), rows))
