"""Prepares a large batch on the leader, so that applying its entry only has to store the parts.

Reads and writes wait while the apply thread processes an entry, so the leader does the slow work on another thread.
It looks up the batch's dependencies and the holders of its unique keys, and splits it into parts. Two things could
change before the entry is applied. Another job could take a unique key, so the entry names each holder and does nothing
if one has changed. A dependency could be deleted, so the leader blocks deletions in the meantime.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Protocol, TypeVar

from coordination.jobs.values import services
from coordination.leader.proposals import MOST_ITEMS, entry_slices
from coordination.leader.submitting.validator import Validator
from coordination.queue import commands as c
from coordination.queue.dependencies import BROKEN, no_job, seen_as, split, stands_for
from coordination.queue.parts import Made, cut, made_of, not_made, share_keys, without
from coordination.reads.reader import QueueReader

T = TypeVar("T")
MOST_NAMED = 2_000  # approximate number of dependencies per entry
AGAIN = 10  # a dependency list that was already looked up is this many times cheaper
LOOKED_UP = 1_000  # per query, because other queries wait


class AskReader(Protocol):
    """Runs a query on the queue's reader."""

    def __call__(self, question: Callable[[QueueReader], T]) -> Awaitable[T]: ...


def parts_of(jobs: Sequence[c.NewJob], lists: Sequence[c.Needs]) -> list[int]:
    """The index of the first job of each part. If there is one part only, the batch is not large."""
    starts, named = [0], 0
    listed = {at: number for number, needs in enumerate(lists) for at in needs.jobs}
    counted, looked_up = set[int](), set[int]()  # lists that this part has counted, and that any part has looked up
    for at, job in enumerate(jobs):
        if at - starts[-1] == MOST_ITEMS or named >= MOST_NAMED:
            starts.append(at)
            named = 0
            counted.clear()
        named += len(job.depends_on)
        number = listed.get(at)
        if number is not None and number not in counted:
            named += len(lists[number].ids) // (AGAIN if number in looked_up else 1)
            counted.add(number)
            looked_up.add(number)
    return starts


async def laid_out(command: c.Submit, ask: AskReader, validator: Validator) -> tuple[c.Lay, Made]:
    """Returns the entry for a batch, and the result for its caller."""
    holders: dict[str | None, str] = {}
    keys = tuple(dict.fromkeys(job.unique_key for job in command.jobs if job.unique_key is not None))
    for names in entry_slices(keys, LOOKED_UP):
        holders.update(await ask(partial(QueueReader.holders, keys=names)))
    outside = await validator.run(partial(_outside, command))
    states: dict[str, str] = {}
    for names in entry_slices(tuple(outside), LOOKED_UP):
        states.update(await ask(partial(QueueReader.states, ids=names)))
    if share_keys(command.jobs):
        instead, broken = await validator.run(partial(_choose, command, holders, states))
    else:
        instead, broken = not_made(command.jobs, holders), ()
    made = made_of(command.jobs, instead)
    unknown = outside.difference(states)
    refused = await _refusal(command, unknown, ask, validator) or services.refusal(command.jobs, holders)
    parts = await validator.run(partial(_encoded_parts, command, instead)) if refused is None else ()
    key_holders = tuple((key, holders.get(key, "")) for key in keys)
    answer = json.dumps(made.remembered()) if command.key else ""
    return c.Lay(command.at_ms, parts, key_holders, broken, command.key, command.digest, answer, refused), made


def _outside(command: c.Submit) -> set[str]:
    """The dependencies that are not jobs of the batch."""
    named: set[str] = set()
    for ids in (*(job.depends_on for job in command.jobs if job.depends_on), *(needs.ids for needs in command.lists)):
        named.update(ids)
    if not named:
        return named
    return {id for id, _ in map(split, named)}.difference(job.id for job in command.jobs)


def _encoded_parts(command: c.Submit, instead: Mapping[str, str]) -> tuple[bytes, ...]:
    left = without(command, instead)
    return tuple(c.encode(part) for part in cut(left, parts_of(left.jobs, left.lists))) if left.jobs else ()


def _choose(
    command: c.Submit, holders: Mapping[str | None, str], states: Mapping[str, str]
) -> tuple[dict[str, str], tuple[str, ...]]:
    """Resolves unique keys that jobs of the batch share. The first job with a key holds it, unless a broken dependency
    cancels that job immediately. Returns the jobs to skip, each with the holder of its key, and those broken
    dependencies. The choice is valid as long as they remain broken."""
    lists = {at: needs.ids for needs in command.lists for at in needs.jobs}
    holders, instead = dict(holders), dict[str, str]()
    cancelled: dict[str, str] = {}  # job -> the dependency outside the batch that is the reason
    for at, job in enumerate(command.jobs):
        if job.unique_key in holders:
            instead[job.id] = holders[job.unique_key]
            continue
        for named in (*job.depends_on, *lists.get(at, ())):
            dep = stands_for(named, instead)
            id, end = split(dep)
            if seen_as(end, "cancelled" if id in cancelled else states.get(id, "")) in BROKEN:
                cancelled[job.id] = cancelled.get(id, dep)
                break
        if job.unique_key is not None and (job.array or job.id not in cancelled):
            holders[job.unique_key] = job.id
    return instead, tuple(dict.fromkeys(cancelled.values()))


async def _refusal(
    command: c.Submit, unknown: set[str], ask: AskReader, validator: Validator
) -> tuple[int, str, str] | None:
    """The rejection (status, message, field) for the first of the `unknown` dependencies, or None."""
    if not unknown:
        return None
    at, n, dep = await validator.run(partial(_first_of, command, unknown))
    to_come = await ask(lambda reader: reader.member_to_come(dep))
    return 422, no_job(dep, to_come["array"]["id"] if to_come is not None else None), f"jobs[{at}].depends_on[{n}]"


def _first_of(command: c.Submit, wanted: set[str]) -> tuple[int, int, str]:
    """The first dependency on one of these jobs: the position of its dependent, its own position, and its text."""
    places = [(at, job.depends_on) for at, job in enumerate(command.jobs)]
    places += [(min(needs.jobs), needs.ids) for needs in command.lists]
    return min((at, n, dep) for at, ids in places for n, dep in enumerate(ids) if split(dep)[0] in wanted)
