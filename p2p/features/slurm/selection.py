"""Reads the jobs that ``squeue``, ``sacct`` and ``scontrol`` show.

A row is a job's record. As in Slurm, array members that have not started share a row, which has their `indexes`. The
queue creates the members of a large array gradually, so the array's record stands in for those that have none.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import cast

from coordination.jobs.received import AnyRecord, as_record, get_record, records_in
from coordination.jobs.values import indexes
from p2p.cli.client import CliClient
from p2p.cli.ids import LISTING, full_id
from p2p.cli.job_numbers import own_number_of
from p2p.cli.jobs import pages
from p2p.features.slurm.states import FINISHED, QUEUED
from p2p.system.errors import CommandFailed, Usage

NOT_FOUND = 404
MOST_SKIPPED = 10  # unwanted records between two wanted ones that cost less than another request
FIRST_FINISHED = 16  # records in the first page of a state, because most finished jobs are too old to be shown
People = Sequence[str | None]  # None is the caller; empty for all users
_NUMBER = re.compile(r"[1-9][0-9]{0,9}")
_MEMBERS = re.compile(r"(.+)_\[([^\]]+)\]")


class SelectedRecord(AnyRecord, total=False):
    """A record, with two more keys if it stands for members that have not started."""

    indexes: list[int]
    is_throttled: bool


@dataclass(slots=True)
class SelectedJobs:
    """Records of jobs and arrays by id. `only` has the selected indexes of arrays that were named."""

    jobs: dict[str, AnyRecord] = field(default_factory=dict)
    arrays: dict[str, AnyRecord] = field(default_factory=dict)
    only: dict[str, set[int]] = field(default_factory=dict)
    unknown: list[str] = field(default_factory=list)

    def add(self, records: Iterable[AnyRecord]) -> None:
        for record in records:
            (self.arrays if "counts" in record else self.jobs)[record["id"]] = record

    def require_all(self) -> None:
        """Raises Failed if a named job does not exist. Scripts look for Slurm's wording."""
        if self.unknown:
            raise CommandFailed(
                f"Invalid job id specified: {self.unknown[0][:80]!r}", LISTING, status=NOT_FOUND, field="id"
            )

    def rows(self, *, merged: bool = True) -> list[AnyRecord]:
        """The rows in order of submission. Without `merged`, every member has its own."""
        rows = [job for job in self.jobs.values() if not job.get("array")]
        members: dict[str, list[AnyRecord]] = {id: [] for id in self.arrays}
        for job in self.jobs.values():
            if job.get("array"):
                members.setdefault(job["array"]["id"], []).append(job)
        for id, made in members.items():
            rows += _of_array(self.arrays.get(id), made, self.only.get(id), merged=merged)
        return sorted(rows, key=own_number_of)


def named(client: CliClient, texts: Collection[str], *, changes: bool = False) -> SelectedJobs:
    """The jobs, arrays and members with these numbers, ids or names, in any state. Raises CliError."""
    found = SelectedJobs()
    found.add(_numbered(client, {int(text) for text in texts if _NUMBER.fullmatch(text)}))
    known = {str(job["number"]) for job in found.jobs.values()}
    for place in filter(None, (job.get("array") for job in found.jobs.values())):
        found.only.setdefault(place["id"], set()).add(place["index"])
    resolve = functools.cache(functools.partial(full_id, client, changes=changes, suggest=False))
    for text in (text for text in texts if text not in known):
        name, some = _split(text)
        try:
            if not _add(client, found, resolve(name), some):
                found.unknown.append(text)
        except CommandFailed as error:
            if error.status != NOT_FOUND:
                raise
            found.unknown.append(text)
    for id, array in found.arrays.items():
        found.add(_members(client, array, found.only[id]))
    return found


def _add(client: CliClient, found: SelectedJobs, id: str, some: set[int] | None) -> bool:
    """Adds a job, or selects members of an array. Returns False if there are no such members."""
    id, _, index = id.partition(".")
    some = {int(index[:20])} if index.isdecimal() else set() if index else some
    record = found.arrays.get(id) or get_record(client.read, id)
    if "counts" not in record:
        found.add([record] if some is None else [])
        return some is None
    all_ = indexes.parse(record["array"])
    chosen = set(_indexes(record)) if some is None else {member for member in some if all_.position(member) is not None}
    found.add([record])
    found.only.setdefault(id, set()).update(chosen)
    return bool(chosen)


def _members(client: CliClient, array: AnyRecord, chosen: set[int]) -> Iterator[AnyRecord]:
    """The records of an array's members with these indexes."""
    made = enumerate(itertools.islice(_indexes(array), array["made"]), array["number"] + 1)
    return _numbered(client, {number for number, index in made if index in chosen})


def _split(text: str) -> tuple[str, set[int] | None]:
    """``12_[1-3]`` -> ``("12", {1, 2, 3})``. The indexes are None if the text has none."""
    name, _, index = text.rpartition("_")
    if name[:1].isdigit() and index.isascii() and index.isdigit():
        return name, {int(index[:20])}
    if (match := _MEMBERS.fullmatch(text)) is None:
        return text, None
    try:
        return match[1], set(itertools.chain(*indexes.parse(match[2]).spans))
    except ValueError as error:
        raise Usage(f"{text[:40]!r}: {error}") from None


def _numbered(client: CliClient, numbers: set[int]) -> Iterator[AnyRecord]:
    """The jobs with these numbers. The cursor of ``/jobs`` is a number, so neighbours share a request."""
    left = sorted(numbers)
    while left:
        top = bottom = left.pop()
        while left and bottom - left[-1] <= MOST_SKIPPED and top - left[-1] < pages.PAGE:
            bottom = left.pop()
        cursor = top + 1
        while cursor > bottom:
            page = client.read(f"{pages.JOBS}?cursor={cursor}&limit={cursor - bottom}")
            yield from (job for job in records_in(page) if job["number"] in numbers)
            cursor = int(page["cursor"] or 0)


def listed(client: CliClient, states: Sequence[str], users: People, *, since: float = 0) -> SelectedJobs:
    """The jobs in these states, without those that finished before `since`. The states are read in the given order, so
    a job that advances meanwhile is not missed. Raises CliError."""
    found = SelectedJobs()
    if "waiting" in states:
        found.add(row for row in _of(client, {"state": "waiting"}, users, pages.FOR_PEOPLE) if "counts" in row)
    for state in states:
        if state not in FINISHED:
            found.add(_of(client, {"state": state}, users, pages.JOBS))
            continue
        for user in [[name] for name in users] or [[]]:
            newest_first = _of(client, {"state": state}, user, pages.FOR_PEOPLE, first=FIRST_FINISHED)
            for row in itertools.takewhile(lambda row: (row.get("finished_at") or since) >= since, newest_first):
                if row["id"] not in found.arrays:
                    found.add([row])
                if "counts" in row:
                    found.add(_of(client, {"state": state, "array": row["id"]}, (), pages.JOBS))
    queued = {job["array"]["id"] for job in found.jobs.values() if job.get("array") and job["state"] in QUEUED}
    found.add([get_record(client.read, id) for id in queued - found.arrays.keys()])
    return found


def _of(
    client: CliClient, filters: dict[str, str], users: People, path: str, *, first: int = pages.PAGE
) -> Iterator[AnyRecord]:
    for user in users:
        yield from pages.of_user(client.read, filters, user, path=path, first=first)
    if not users:
        for page, _ in pages.pages(client.read, filters, 0, path=path, first=first):
            yield from page


def _indexes(array: AnyRecord) -> Iterator[int]:
    return itertools.chain(*indexes.parse(array["array"]).spans)


def _of_array(
    array: AnyRecord | None, made: list[AnyRecord], only: set[int] | None, *, merged: bool
) -> Iterator[AnyRecord]:
    """The rows of one array. `array` is None if only records of members were read."""
    shared: dict[bool, tuple[AnyRecord, list[int]]] = {}  # the first job and the indexes, by whether it was cancelled
    for job in sorted(made, key=own_number_of):
        if merged and (job["state"] in QUEUED or (job["state"] == "cancelled" and not job.get("attempt"))):
            shared.setdefault(job["state"] == "cancelled", (job, []))[1].append(job["array"]["index"])
        else:
            yield job
    if array is not None:
        seen = {job["array"]["index"] for job in made}
        unmade = itertools.islice(enumerate(_indexes(array)), array["made"], None)
        left = {index: at for at, index in unmade if index not in seen and (only is None or index in only)}
        records = (_without_record(array, made[0] if made else {}, index, at) for index, at in left.items())
        if merged and left:
            shared.setdefault(not array["to_come"], (next(records), []))[1].extend(left)
        else:
            yield from records
    for job, some in shared.values():
        is_named = len(some) == 1 and only is not None and len(only) < job["array"]["size"]
        row = cast(SelectedRecord, dict(job))
        if array is not None and (at_once := array.get("at_once")):  # its limit of concurrent members
            row["at_once"] = at_once
            row["is_throttled"] = array["counts"].get("claimed", 0) + array["counts"].get("running", 0) >= at_once
        if not is_named:
            row["indexes"] = sorted(some)
        yield row


def _without_record(array: AnyRecord, member: AnyRecord, index: int, position: int) -> AnyRecord:
    """A record for a member that the queue has not created. Another `member` supplies the fields that arrays lack."""
    first = array["number"]
    of_member = {name: value for name, value in member.items() if name in ("cwd", "nodes", "not_before")}
    of_array = {name: value for name, value in array.items() if name not in ("counts", "left")}
    return {
        **as_record(of_member | of_array),
        "id": f"{array['id']}.{index}",
        "number": first + 1 + position,
        "state": "pending" if array["to_come"] else "cancelled",
        "array": {"id": array["id"], "number": first, "size": array["count"], "index": index},
    }
