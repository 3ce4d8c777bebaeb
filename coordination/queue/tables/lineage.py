"""The table ``lineage``: the job that made a version, and what that job read. A row lasts as long as its version, and
so outlasts the job's record."""

from __future__ import annotations

import json
from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.series import place_of
from coordination.jobs.values import choices
from coordination.queue import specs
from coordination.queue.rows import RunStatement
from coordination.responses import says


class Ingredient(TypedDict):
    """Named files that a job has read, or the outputs of another job."""

    path: Annotated[str, says("where the job got them")]
    name: NotRequired[str]
    versions: NotRequired[Annotated[str, says("such as `7` or `51-1200+1202-2050`; empty if there was none")]]
    job: NotRequired[Annotated[str, says("id of the job or array in `from`")]]


class Lineage(TypedDict):
    """Where a version comes from."""

    job: Annotated[str, says("id of the job whose outputs it is; its record may have been deleted")]
    made_from: list[Ingredient]
    definition_version: NotRequired[Annotated[int, says("of the applied jobs.yaml under which the job got its files")]]


def add(run: RunStatement, name: str, version: int, job: str) -> None:
    """Only a version that the job has published itself belongs to its series, and not a loop's state."""
    for (stored,) in run("SELECT spec FROM jobs WHERE id = ?", (job,)).fetchall():
        spec = specs.parsed(stored)
        read: list[Ingredient] = [
            {"path": path, "name": given["name"], "versions": given.get("versions", str(given["version"] or ""))}
            for path, given in spec.get("inputs", {}).items()
            if "name" in given
        ]
        read += [
            {"path": path, "job": source.get("member", source["job"])} for path, source in spec.get("from", {}).items()
        ]
        mark = place_of(spec)
        key = mark["key"] if mark is not None and spec.get("publish") == name else ""
        run("INSERT OR REPLACE INTO lineage VALUES (?,?,?,?,?)", (name, version, job, key, json.dumps(read)))


def of_version(run: RunStatement, name: str, version: int) -> Lineage | None:
    """None for a version that a user has put, or that is older than this table."""
    query = "SELECT job, made_from, definition FROM lineage LEFT JOIN version_facts USING (name, version)"
    for job, made_from, definition in run(f"{query} WHERE name = ? AND version = ?", (name, version)).fetchall():
        made: Lineage = {"job": job, "made_from": json.loads(made_from)}
        return made | {"definition_version": definition} if definition else made
    return None


def readers_of(run: RunStatement, name: str, version: int) -> list[tuple[str, int]]:
    """The versions whose jobs have read this one, except withdrawn ones. Reads the whole table."""
    query = (
        "SELECT name, version, made_from FROM lineage CROSS JOIN files USING (name, version) WHERE instr(made_from, ?)"
    )
    found = []
    for made, number, ingredients in run(query, (json.dumps(name),)).fetchall():
        texts = (read["versions"] for read in json.loads(ingredients) if read.get("name") == name)
        if any(first <= version <= last for text in texts for first, last in choices.ranges_of(text)):
            found.append((made, number))
    return found
