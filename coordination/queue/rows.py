"""How the queue's modules get rows: the type of the function that runs a statement, and conversion to named tuples."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import repeat
from typing import Any, TypeVar

RunStatement = Callable[..., Any]  # executes one SQL statement
Named = TypeVar("Named", bound=tuple[Any, ...])


def rows_as(kind: type[Named], rows: Iterable[Iterable[Any]]) -> list[Named]:
    """Converts rows to tuples of this type. Nothing is checked, so each row must have all fields.

    This is three times as fast as calling the class, and each job needs about six tuples.
    """
    return list(map(tuple.__new__, repeat(kind), rows))
