"""Resolves the names by which the jobs of a file refer to each other, and orders the jobs so that each comes after
those that it needs. A name becomes ``#n``, the job's position in that order."""

from __future__ import annotations

import difflib
from bisect import bisect
from collections.abc import Callable, Sequence
from graphlib import CycleError, TopologicalSorter
from typing import Any

from coordination.jobs.values.sources import CONDITIONS
from p2p.cli.ids import is_whole
from p2p.cli.submit.submission import is_other_component

Body = dict[str, Any]
_OF = "component.of"


class BadReference(Exception):
    """The `field` of job `number` refers to a step that is unknown, ambiguous or part of a cycle."""

    def __init__(self, number: int, field: str, sentence: str) -> None:
        super().__init__(sentence)
        self.number, self.field, self.sentence = number, field, sentence


def linked(body: Body, link: Callable[[str, str], str]) -> Body:
    """The validated job with `link(job, field)` in place of each job that it refers to."""
    changes: Body = {}
    for at, dep in enumerate(body.get("depends_on", ())):
        job, colon, end = dep.rpartition(":")
        job, suffix = (job, colon + end) if colon and end in CONDITIONS else (dep, "")
        changes.setdefault("depends_on", []).append(link(job, f"depends_on[{at}]") + suffix)
    for path, source in body.get("from", {}).items():
        changes.setdefault("from", {})[path] = {**source, "job": link(source["job"], f"from.{path}")}
    if is_other_component(body):
        changes["component"] = body["component"] | {"of": link(body["component"]["of"], _OF)}
    return body | changes if changes else body


def in_order(bodies: Sequence[Body], line_of: Callable[[int], int]) -> list[tuple[int, Body]] | None:
    """The jobs in the order of submission, each with its position in the file. None if no job refers to a name. Raises
    BadReference. The components of a job stay together, and count as one job for ``#n``."""
    steps = _Steps(bodies, line_of)
    needs = [steps.needed_by(number) for number in range(len(bodies))]
    firsts = {
        number: steps.find(body["component"]["of"]) for number, body in enumerate(bodies) if is_other_component(body)
    }
    if not steps.uses_names and (not firsts or len(steps.starts) == 1):
        return None
    for number, first in firsts.items():
        needs[first] |= {other: field for other, field in needs[number].items() if field != _OF}
    order = _sorted(needs, lambda number: bodies[number].get("name") or f"#{number}")
    ranks = {number: at for at, number in enumerate(order)}
    ranks |= {number: ranks[first] for number, first in firsts.items()}
    order.sort(key=lambda number: (ranks[number], number))
    places = {number: f"#{at}" for at, number in enumerate(order)}

    def link(job: str, field: str) -> str:
        return job if is_whole(job) else places[steps.find(job)]

    return [(number, linked(bodies[number], link)) for number in order]


class _Steps:
    def __init__(self, bodies: Sequence[Body], line_of: Callable[[int], int]) -> None:
        self._bodies, self._line_of = bodies, line_of
        self._named: dict[str, list[int]] = {}
        for number, body in enumerate(bodies):
            if body.get("name"):
                self._named.setdefault(body["name"], []).append(number)
        self.starts = [number for number, body in enumerate(bodies) if not is_other_component(body)]
        self.uses_names = False

    def find(self, job: str) -> int:
        return self.starts[int(job[1:])] if job.startswith("#") else self._named[job][0]

    def needed_by(self, number: int) -> dict[int, str]:
        """The jobs of the file that this one refers to, each with the field that does."""
        needs: dict[int, str] = {}

        def note(job: str, field: str) -> str:
            if job.startswith("#") or (self._named and not is_whole(job)):  # the cluster checks the others
                if field != _OF and (problem := self._problem(job, number)):
                    raise BadReference(number, field, problem)
                self.uses_names |= not job.startswith("#")
                needs.setdefault(self.find(job), field)
            return job

        linked(self._bodies[number], note)
        return needs

    def _problem(self, job: str, number: int) -> str:
        if job.startswith("#"):
            is_earlier = job[1:].isascii() and job[1:].isdigit() and int(job[1:]) < bisect(self.starts, number) - 1
            return "" if is_earlier else f"{job!r} is not an earlier job of the file"
        found = self._named.get(job, [])
        if len(found) > 1:
            return f"the steps on lines {self._line_of(found[0])} and {self._line_of(found[1])} are both named {job!r}"
        if found:
            return ""
        near = difflib.get_close_matches(job, self._named, 1)
        hint = f"did you mean {near[0]!r}?" if near else "a job outside the file needs its full id"
        return f"there is no step named {job!r}; {hint}"


def _sorted(needs: Sequence[dict[int, str]], name_of: Callable[[int], str]) -> list[int]:
    """The order of the file if that is valid, because earlier jobs start first. Otherwise a topological order."""
    if all(other < number for number, others in enumerate(needs) for other in others):
        return list(range(len(needs)))
    try:
        return list(TopologicalSorter(dict(enumerate(needs))).static_order())
    except CycleError as error:
        cycle = error.args[1][::-1]
        sentence = f"the steps form a cycle: {' needs '.join(map(name_of, cycle))}"
        raise BadReference(cycle[0], needs[cycle[0]][cycle[1]], sentence) from None
