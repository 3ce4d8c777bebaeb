"""Creates large batches of jobs one part at a time, so that no entry blocks the apply thread for long.

A `Lay`, or a Submit of more than `Submit.at_once` jobs, only stores its parts in the table ``parts``, each as a Submit.
Every following entry creates the jobs of one part before doing its own work. The batch still appears atomic: its caller
waits until all jobs exist (`Submitter.submit`), and all parts are created before any command that could notice missing
jobs (see `is_blind`).

The remaining work depends only on the rows, never on how entries were batched.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any, NamedTuple

from coordination.jobs.values.indexes import parse
from coordination.queue import commands as c
from coordination.queue.dependencies import renamed, stands_for

_BLIND = (c.Claim, c.ClaimGang, c.Finish, c.Expire, c.Wake, c.KeepSnapshots, c.KeepLogs, c.ReachRungs, c.NoteResume)


def is_blind(command: c.Command) -> bool:
    """Whether a command is unaffected by the uncreated jobs of a batch. One that names a unique key is affected,
    because an uncreated job may hold that key."""
    if isinstance(command, c.Submit):
        return all(job.unique_key is None for job in command.jobs)
    if isinstance(command, c.Lay):
        return not command.keys
    return isinstance(command, _BLIND) or (isinstance(command, c.Begin) and not command.back)


def share_keys(jobs: Sequence[c.NewJob]) -> bool:
    """Whether two of the jobs have the same unique key."""
    keys = [job.unique_key for job in jobs if job.unique_key is not None]
    return len(set(keys)) < len(keys)


class Made(NamedTuple):
    """The response to a batch, by position: the id, whether it is new, and the size of an array."""

    ids: list[str]
    created: list[bool]
    counts: dict[int, int]

    def remembered(self) -> dict[str, Any]:
        """The part of the response that is stored with the idempotency key."""
        answer: dict[str, Any] = {"ids": self.ids}
        if self.counts:
            answer["counts"] = [self.counts.get(at) for at in range(len(self.ids))]
        return answer


def not_made(jobs: Sequence[c.NewJob], holders: Mapping[str | None, str]) -> dict[str, str]:
    """Maps the jobs that will not be created to the holders of their unique keys. The keys must be distinct."""
    return {job.id: holders[job.unique_key] for job in jobs if job.unique_key in holders}


def made_of(jobs: Sequence[c.NewJob], instead: Mapping[str, str]) -> Made:
    """The response to a batch. `instead` comes from `not_made`."""
    return Made(
        [instead.get(job.id, job.id) for job in jobs],
        [job.id not in instead for job in jobs],
        {at: parse(job.array).size for at, job in enumerate(jobs) if job.array and job.id not in instead},
    )


def without(command: c.Submit, instead: Mapping[str, str]) -> c.Submit:
    """The Submit without the jobs in `instead`, whose dependents are redirected to the holders of their keys."""
    if not instead:
        return command
    jobs = [renamed(job, instead) for job in command.jobs if job.id not in instead]
    place = {job.id: at for at, job in enumerate(jobs)}
    lists = []
    for ids, named_by in command.lists:
        places = tuple(place[command.jobs[at].id] for at in named_by if command.jobs[at].id in place)
        lists.append(c.Needs(tuple(stands_for(dep, instead) for dep in ids), places))
    return replace(command, jobs=tuple(jobs), lists=tuple(lists))


def cut(command: c.Submit, starts: Sequence[int]) -> Iterator[c.Submit]:
    """Splits a Submit into parts. `starts` has the position of the first job of each."""
    needs: list[list[c.Needs]] = [[] for _ in starts]
    for ids, places in command.lists:
        for part, in_part in groupby(sorted(places), lambda at: bisect_right(starts, at) - 1):
            needs[part].append(c.Needs(ids, tuple(at - starts[part] for at in in_part)))
    for first, after, lists in zip(starts, (*starts[1:], len(command.jobs)), needs, strict=True):
        yield c.Submit(command.at_ms, command.jobs[first:after], "", "", bounded=True, lists=tuple(lists))


class Parts:
    """The table ``parts`` on the state machine's connection. Other threads read `laid` and `made`. `laid` counts the
    parts that were present when the file was opened or have been stored since. `made` counts those whose jobs are
    committed."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run
        self.laid: int = run("SELECT count(*) FROM parts").fetchone()[0]
        self.made = self._taken = 0

    @property
    def left(self) -> bool:
        return self._taken < self.laid

    def lay(self, part: bytes) -> None:
        self._run("INSERT INTO parts (body) VALUES (?)", (part,))
        self.laid += 1

    def take(self) -> c.Submit:
        """Removes the next part from the table and returns it."""
        (body,) = self._run("DELETE FROM parts WHERE n = (SELECT min(n) FROM parts) RETURNING body").fetchone()
        self._taken += 1
        part = c.decode(body)
        assert isinstance(part, c.Submit)
        return part

    def committed(self) -> None:
        """Called after a commit: other threads can read the jobs now."""
        self.made = self._taken
