"""The types of the survey's table, and the targets by which its results are ranked."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from bench.survey.bed import Bed

TIMES = 10  # the large size, relative to the usual one
LEVEL_GROWTH = 2.0  # figures of a few milliseconds vary by up to a factor of two
LINEAR_GROWTH = 12.0
EVERYDAY_NODE_MS = 20.0


class Target(Enum):
    EVERYDAY = "a level read within `EVERYDAY_NODE_MS`"
    LEVEL = "a read or write of one item or one page"
    LINEAR = "work on all items"


class Row(NamedTuple):
    """One use of a feature. `action` is a line for bash, a page of the dashboard, or a function. Lines and pages can
    use `$N`, the size, and the variables of earlier rows: a row's output becomes the variable named `into`."""

    name: str
    interface: str
    action: str | Callable[[Bed], None]
    target: Target
    is_write: bool = False
    into: str = ""

    def writes(self, into: str = "") -> Row:
        """A row that runs once, and on which later rows may depend."""
        return self._replace(is_write=True, into=into)


class Subject(NamedTuple):
    """A cluster that holds `usual` `items`, or ten times as many."""

    name: str
    usual: int
    items: str
    rows: Sequence[Row]
    nodes: int = 1
    has_token: bool = True


def curl(name: str, target: Target, path: str, body: str = "") -> Row:
    """A GET, or a POST of the JSON file `body`."""
    data = f" -H 'Content-Type: application/json' --data-binary @{body}" if body else ""
    return Row(name, "curl", f'curl -fsS -H @header "$P2P_URL{path}"{data}', target)


def p2pctl(name: str, target: Target, words: str) -> Row:
    return Row(name, "p2pctl", f"p2pctl {words}", target)


def python(name: str, target: Target, code: str) -> Row:
    start = "from os import environ as env; from p2p import Client; client = Client(working_dir=None)"
    return Row(name, "python", "python -c " + shlex.quote(f"{start}; N = int(env['N'])\n{code}"), target)


def page(name: str, target: Target, fragment: str) -> Row:
    return Row(name, "dashboard", fragment, target)


def setup(action: str | Callable[[Bed], None], into: str = "") -> Row:
    """A step that is not reported."""
    return Row("", "", action, Target.LINEAR, is_write=True, into=into)


class Cost(NamedTuple):
    node_ms: float
    client_ms: float
    node_mb: float
    client_mb: float


NOISE = Cost(node_ms=8, client_ms=100, node_mb=15, client_mb=15)  # smaller figures count as these in a ratio
WRITE_NOISE = NOISE._replace(node_ms=150)  # a write includes seconds of the nodes' idle use


class Result(NamedTuple):
    name: str
    row: Row
    usual: Cost
    large: Cost

    @classmethod
    def of(cls, name: str, row: Row, usual: Sequence[Cost], large: Sequence[Cost]) -> Result:
        """Uses equally many turns of both sizes, so that a first read is not compared with a cached one."""
        turns = min(len(usual), len(large))
        return cls(name, row, _typical(usual[:turns]), _typical(large[:turns]))

    @property
    def growth(self) -> Cost:
        figures = zip(self.usual, self.large, WRITE_NOISE if self.row.is_write else NOISE, strict=True)
        return Cost(*(max(large, noise) / max(usual, noise) for usual, large, noise in figures))

    @property
    def score(self) -> float:
        """The worst figure, divided by its target."""
        score = max(self.growth) / (LINEAR_GROWTH if self.row.target is Target.LINEAR else LEVEL_GROWTH)
        return max(score, self.large.node_ms / EVERYDAY_NODE_MS) if self.row.target is Target.EVERYDAY else score


def _typical(turns: Sequence[Cost]) -> Cost:
    """The least time, and the most memory: a node that has grown once does not grow again."""
    node_ms, client_ms, node_mb, client_mb = zip(*turns, strict=True)
    return Cost(min(node_ms), min(client_ms), max(node_mb), max(client_mb))
