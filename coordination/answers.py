"""Return values of the operators' API. ``h.is_healthy`` and ``h["is_healthy"]`` both work, with or without ``await``.

Existing runbooks use all four forms. The objects also behave as coroutines that return at their first step, because
``asyncio.run(…)`` and ``create_task(…)`` accept only coroutines.
"""

from __future__ import annotations

from collections.abc import Coroutine, Generator, Mapping
from enum import StrEnum
from typing import Any, Never, Self


class _Ready:
    """A coroutine that immediately returns itself."""

    def __await__(self) -> Generator[Any, None, Self]:
        return self
        yield

    def send(self, _: Any) -> Never:
        """Returns the result, in the way a coroutine does."""
        raise StopIteration(self)

    def throw(self, error: BaseException, *_: Any) -> Never:
        """Called if the task is cancelled before its first step."""
        raise error

    def close(self) -> None:
        """There is nothing to clean up."""


Coroutine.register(_Ready)


class Answer(_Ready, dict[str, Any]):
    """A JSON object whose keys are also attributes, at every level. Awaiting it returns the object itself."""

    def __init__(self, body: Mapping[str, Any]) -> None:
        super().__init__({key: _wrap(value) for key, value in body.items()})

    def __hash__(self) -> int:  # type: ignore[override]
        """``asyncio.gather`` requires hashable arguments."""
        return id(self)

    def __getattr__(self, name: str) -> Any:
        try:
            return self[name]
        except KeyError:
            known = ", ".join(sorted(self))
            raise AttributeError(f"no field {name!r}; the fields are: {known}") from None


class Count(_Ready, int):
    """A number that may be awaited; awaiting it returns the number itself."""


def _wrap(value: Any) -> Any:
    if isinstance(value, dict):
        return Answer(value)
    if isinstance(value, list):
        return [_wrap(item) for item in value]
    return str(value) if isinstance(value, StrEnum) else value  # as it would arrive over HTTP
