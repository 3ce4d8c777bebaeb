"""The parts that the types of the API's responses share.

A response's type is a TypedDict beside the code that builds it. mypy checks that code, and ``/openapi.json`` is
generated from the type. A node validates no response. A field needs no description if its name, which ends with the
unit, explains it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Literal

from typing_extensions import TypedDict


class says:
    """The description of a field. Unlike pydantic's `Field`, it costs nothing until a schema is generated."""

    def __init__(self, text: str) -> None:
        self.text = text

    def __get_pydantic_json_schema__(self, schema: Any, describe: Callable[[Any], dict[str, Any]]) -> dict[str, Any]:
        return {**describe(schema), "description": self.text}


At = Annotated[float, says("unix seconds")]
FilesRole = Literal["outputs", "snapshot", "logs", "inputs", "name", "schedule", "definition"]
AbsenceState = Literal["lost", "away", "unknown"]
Consistency = Literal["linearizable", "stale"]


class AsOf(TypedDict):
    """The freshness of a response."""

    term: int
    index: Annotated[int, says("index of the newest journal entry that the response reflects")]
    age_seconds: Annotated[
        float | None, says("upper bound on the age of the data; null if the node has no copy of the queue")
    ]
    consistency: Consistency
