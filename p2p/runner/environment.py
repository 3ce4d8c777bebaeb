"""The environment of a process, in two layers: what all jobs of a node have, and what is one job's own.

The first is most of it. Kept apart, it is sent, checked and encoded once, not for each start.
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


NOTHING: Mapping[str, str] = {}


def layers(env: Mapping[str, str]) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """What an environment shares with others, and what is its own."""
    return (env.shared, env.own) if type(env) is Environment else (NOTHING, env)
