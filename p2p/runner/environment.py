"""The environment of a process, in two layers: what all jobs of a node have, and what is one job's own.

The first is most of it. Kept apart, it is sent and checked once, not for each start. The second travels
as one text where it can: to take a dozen variables apart and to put them together again is a sixth of a runner's work.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping


class Environment(Mapping[str, str]):
    """`own` wins over `shared`. Environments share a layer if it is the same object, which nobody changes."""

    __slots__ = ("own", "shared")

    def __init__(self, shared: Mapping[str, str], own: Mapping[str, str]) -> None:
        self.shared, self.own = shared, own

    def __getitem__(self, name: str) -> str:
        return self.own[name] if name in self.own else self.shared[name]

    def __iter__(self) -> Iterator[str]:
        return iter({**self.shared, **self.own})

    def __len__(self) -> int:
        return len(self.shared.keys() | self.own.keys())


class Added(Mapping[str, str]):
    """Variables of which the shared layer has none, as a process gets them: ``NAME=value``, with NUL between two."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    def __getitem__(self, name: str) -> str:
        return self._parsed()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._parsed())

    def __len__(self) -> int:
        return len(self._parsed())

    def _parsed(self) -> dict[str, str]:
        return dict(entry.partition("=")[::2] for entry in self.text.split("\0"))


NOTHING: Mapping[str, str] = {}


def layers(env: Mapping[str, str]) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """What an environment shares with others, and what is its own."""
    return (env.shared, env.own) if type(env) is Environment else (NOTHING, env)


def entries(env: Mapping[str, str]) -> list[str]:
    """``NAME=value`` of each variable. Raises ValueError for a name that no process can be given."""
    if "" in env or "=" in "".join(env):
        name = next(name for name in env if not name or "=" in name)
        raise ValueError(f"illegal environment variable name {name!r}")
    return list(map("=".join, env.items()))


def as_text(shared: Mapping[str, str], own: Mapping[str, str]) -> str | None:
    """The text of `Added`; None unless that stands for just these variables."""
    try:
        text = "\0".join(entries(own))
    except ValueError:
        return None  # the runner says so, as the end of that attempt
    return text if text.count("\0") == len(own) - 1 and shared.keys().isdisjoint(own) else None
