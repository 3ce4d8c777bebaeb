"""A process's environment in two layers: the variables shared by all jobs of a node, and the job's own.

The shared layer is sent and validated only once. The job's own layer is sent as one string where possible, because
splitting and rejoining it costs a sixth of the runner's work.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping


class Environment(Mapping[str, str]):
    """`own` overrides `shared`. Shared layers are compared by identity and must not be modified."""

    __slots__ = ("own", "shared")

    def __init__(self, shared: Mapping[str, str], own: Mapping[str, str]) -> None:
        self.shared, self.own = shared, own

    def __getitem__(self, name: str) -> str:
        return self.own[name] if name in self.own else self.shared[name]

    def __contains__(self, name: object) -> bool:
        return name in self.own or name in self.shared

    def __iter__(self) -> Iterator[str]:
        return iter({**self.shared, **self.own})

    def __len__(self) -> int:
        return len(self.shared.keys() | self.own.keys())


class AddedVariables(Mapping[str, str]):
    """Variables that are not in the shared layer, as NUL-separated ``NAME=value`` entries."""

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
    return (env.shared, env.own) if type(env) is Environment else (NOTHING, env)


def entries(env: Mapping[str, str]) -> list[str]:
    """Returns ``NAME=value`` for each variable. Raises ValueError for an invalid name."""
    if "" in env or "=" in "".join(env):
        name = next(name for name in env if not name or "=" in name)
        raise ValueError(f"illegal environment variable name {name!r}")
    return list(map("=".join, env.items()))


def as_text(shared: Mapping[str, str], own: Mapping[str, str]) -> str | None:
    """The text for `AddedVariables`, or None if it cannot represent exactly these variables."""
    try:
        text = "\0".join(entries(own))
    except ValueError:
        return None  # the runner reports this as the attempt's failure
    return text if text.count("\0") == len(own) - 1 and shared.keys().isdisjoint(own) else None
