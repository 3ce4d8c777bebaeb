"""The graph of a pipeline."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.records import StateCounts
from coordination.jobs.states import JobState
from coordination.responses import AsOf, says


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
        "from": Annotated[str, says("the dependency; a member of an array is represented by the array")],
        "to": str,
        "when": Annotated[Literal["completed", "ended", "failed"], says("the result that `to` waits for")],
        "paths": Annotated[list[str], says("where `to` receives the outputs of `from`; empty if it only waits")],
    },
)
GraphEdge.__doc__ = "A dependency between two steps."


class JobGraph(TypedDict):
    """The steps that are connected to a job or an array."""

    id: Annotated[str, says("the requested job or array; for a member, its array")]
    steps: Annotated[list[GraphStep], says("at most 60, each after its dependencies")]
    edges: list[GraphEdge]
    omitted: Annotated[int, says("lower bound of the connected steps that are not listed")]
    searched_all: Annotated[
        bool, says("false if the newest jobs were not searched for dependents; the next request continues the search")
    ]
    as_of: AsOf
