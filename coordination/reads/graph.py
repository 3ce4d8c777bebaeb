"""The graph of the jobs and arrays that dependencies connect to a given one. An array is one step."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import count
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, cast

from typing_extensions import TypedDict

from coordination.jobs.records import ArrayRow, StateCounts
from coordination.jobs.states import JobState
from coordination.queue.specs import of_template, parsed
from coordination.reads.dependents import Dependents, listed, step_of
from coordination.responses import says

MOST_STEPS = 60
MOST_DEPENDENTS = 200  # that are counted for one step
MOST_PREFERRED = 10  # neighbours of a step in each direction, so that a wide layer leaves room for the next
_UP, _DOWN = -1, 1
Condition = Literal["completed", "ended", "failed"]


class GraphStep(TypedDict):
    """A job or an array in a graph."""

    id: str
    number: Annotated[int | None, says("null if its record has been deleted")]
    name: str | None
    state: JobState | Literal["deleted"]
    array: NotRequired[Annotated[str, says("the indexes of an array")]]
    count: NotRequired[int]
    counts: NotRequired[StateCounts]
    omitted: Annotated[int, says("lower bound of its dependencies and dependents that are not in the graph")]


GraphEdge = TypedDict(
    "GraphEdge",
    {
        "from": Annotated[str, says("the dependency; a run of an array is represented by the array")],
        "to": str,
        "when": Annotated[Condition, says("the result that `to` waits for")],
        "paths": Annotated[list[str], says("where `to` receives the outputs of `from`; empty if it only waits")],
    },
)
GraphEdge.__doc__ = "A dependency between two steps."


class Graph(TypedDict):
    id: Annotated[str, says("the requested job or array; for a run, its array")]
    steps: Annotated[list[GraphStep], says("at most 60, each after its dependencies")]
    edges: list[GraphEdge]
    omitted: Annotated[int, says("lower bound of the connected steps that are not listed")]
    searched_all: Annotated[
        bool, says("false if the newest jobs were not searched for dependents; the next request continues the search")
    ]


class _Step(NamedTuple):
    shown: GraphStep
    depends_on: list[str]
    files: dict[str, list[str]]  # the paths at which it receives files, by the step that made them


class Graphs:
    """Runs on the thread of its `QueueReader`. `array_row` returns the record of an array."""

    def __init__(self, execute: Callable[[str, Any], Any], array_row: Callable[[str], ArrayRow | None]) -> None:
        self._execute, self._array_row, self._dependents = execute, array_row, Dependents(execute)

    def around(self, id: str, last_number: int) -> Graph | None:
        """At most `MOST_STEPS` steps, or None for an unknown id. Ancestors and descendants are preferred."""
        focus, order = step_of(id), count()
        self._dependents.begin(last_number)
        steps: dict[str, _Step] = {}
        neighbours: dict[str, set[str]] = {}
        todo = [(False, next(order), 0, focus)]  # whether it can wait, order, direction of arrival, id
        while todo and len(steps) < MOST_STEPS:
            was_later, _, came, at = heapq.heappop(todo)
            if at in steps:
                continue
            step = steps[at] = self._step(at)
            if (number := step.shown["number"]) is None and at == focus:
                return None
            above = list(dict.fromkeys(map(step_of, step.depends_on)))
            below = self._dependents.of(at, number, MOST_DEPENDENTS) if number is not None else []
            neighbours[at] = {*above, *below}
            for n in range(min(max(len(above), len(below)), MOST_STEPS)):
                for direction, ids in ((_UP, above), (_DOWN, below)):
                    if n < len(ids):
                        is_later = was_later or came == -direction or n >= MOST_PREFERRED
                        heapq.heappush(todo, (is_later, next(order), direction, ids[n]))
        hidden = {at: ids - steps.keys() for at, ids in neighbours.items()}
        shown: list[GraphStep] = [{**step.shown, "omitted": len(hidden[at])} for at, step in steps.items()]
        return {
            "id": focus,
            "steps": sorted(shown, key=lambda step: step["number"] or 0),
            "edges": [edge for at, step in steps.items() for edge in _edges(at, step) if edge["from"] in steps],
            "omitted": len(set[str]().union(*hidden.values())),
            "searched_all": self._dependents.is_complete,
        }

    def _step(self, id: str) -> _Step:
        shown: GraphStep = {"id": id, "number": None, "name": None, "state": "deleted", "omitted": 0}
        if rows := self._execute("SELECT seq, state, spec FROM jobs WHERE id = ?", (id,)).fetchall():
            ((number, state, text),) = rows
            spec = parsed(text)
            shown |= {"number": number, "name": spec.get("name"), "state": state}
        elif (array := self._array_row(id)) is not None:
            ((template,),) = self._execute("SELECT template FROM arrays WHERE id = ?", (id,)).fetchall()
            spec = of_template(template)
            shown |= {"number": array["number"], "name": array["name"], "state": JobState(array["state"])}
            shown |= {"array": array["array"], "count": array["count"], "counts": array["counts"]}
        else:
            return _Step(shown, [], {})
        files: dict[str, list[str]] = {}
        for path, source in spec.get("from", {}).items():
            files.setdefault(step_of(source["job"]), []).append(path)
        depends_on = listed(self._execute, spec.get("depends_on"), spec.get("depends_on_list"))
        return _Step(shown, depends_on, files)


def _edges(id: str, step: _Step) -> list[GraphEdge]:
    """One edge from each step that this one depends on."""
    conditions = {step_of(dep): cast(Condition, dep.partition(":")[2] or "completed") for dep in step.depends_on}
    return [{"from": at, "to": id, "when": when, "paths": step.files.get(at, [])} for at, when in conditions.items()]
