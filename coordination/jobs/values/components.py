"""The rules between the components of one job, for the leader and for job files. Pure.

Each component is a job or an array with the field `component`. docs/internals/components.md has the design.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import combinations
from typing import Any

from coordination.jobs.values.output_paths import contains

MAX_COMPONENTS = 20
MAX_COPIES = 1_000  # of all components together; one entry retries them all
MAX_CONTINUED = 20  # earlier runs, for the copies of one component
MAX_PORTS = 20  # of one component
LEAST_PORT = 1_024  # a node that is not root cannot forward lower ones
DEFAULTS: Mapping[str, Any] = {"ports": [], "needs": [], "follow": {}, "reconnects": False}


class BadComponent(Exception):
    """The `key` of the component at this position is wrong."""

    def __init__(self, number: int, key: str, sentence: str) -> None:
        super().__init__(sentence)
        self.number, self.key, self.sentence = number, key, sentence


def check(components: Sequence[Mapping[str, Any]], counts: Sequence[int | None]) -> None:
    """Checks valid values of the field `component` against each other. `counts` are the sizes of their arrays, or None
    for a single job. Raises BadComponent."""
    if len(components) > MAX_COMPONENTS:
        raise BadComponent(MAX_COMPONENTS, "name", f"a job has at most {MAX_COMPONENTS} components")
    parts = [{**DEFAULTS, **component} for component in components]
    names, copies = [part["name"] for part in parts], 0
    listeners: dict[int, str] = {}
    for number, (part, count) in enumerate(zip(parts, counts, strict=True)):
        if part["name"] in names[:number]:
            raise BadComponent(number, "name", f"there are two components named {part['name']}")
        if (copies := copies + (count or 1)) > MAX_COPIES:
            raise BadComponent(number, "count", f"a job has at most {MAX_COPIES:,} copies of all its components")
        if part["ports"] and (count or 1) > 1:
            sentence = "a port leads to one copy; give each server a component and a port of its own"
            raise BadComponent(number, "ports", sentence)
        for port in part["ports"]:
            if listeners.setdefault(port, part["name"]) != part["name"]:
                raise BadComponent(number, "ports", f"{port} is also a port of {listeners[port]}")
        for key, others in (("needs", part["needs"]), ("follow", part["follow"].values())):
            for other in others:
                if problem := _reference_problem(other, part["name"], names):
                    raise BadComponent(number, key, problem)
        _check_folders(number, parts)
    try:
        TopologicalSorter({part["name"]: part["needs"] for part in parts}).prepare()
    except CycleError as error:
        cycle = error.args[1][::-1]
        sentence = f"the components form a cycle: {' needs '.join(cycle)}"
        raise BadComponent(names.index(cycle[0]), "needs", sentence) from None


def _reference_problem(other: str, own: str, names: Sequence[str]) -> str:
    if other == own:
        return f"{own} cannot name itself"
    if other in names:
        return ""
    near = difflib.get_close_matches(other, names, 1)
    hint = f"did you mean {near[0]!r}?" if near else f"the job has {', '.join(names)}"
    return f"there is no component named {other!r}; {hint}"


def _check_folders(number: int, parts: Sequence[Mapping[str, Any]]) -> None:
    """A folder of a component is written either by the component itself, or by one other."""
    part = parts[number]
    own = followed_paths(part["name"], parts)
    pairs = [*combinations(part["follow"], 2), *((path, other) for path in part["follow"] for other in own)]
    for path, other in pairs:
        if contains(path, other) or contains(other, path):
            whose = f"is followed in {part['name']} itself" if other in own else "it also follows"
            raise BadComponent(number, "follow", f"{path[:80]!r} overlaps {other[:80]!r}, which {whose}")


def followed_paths(name: str, components: Sequence[Mapping[str, Any]]) -> list[str]:
    """The folders of this component that others follow."""
    return sorted({path for component in components for path, source in component["follow"].items() if source == name})
