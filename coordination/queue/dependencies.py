"""Dependencies between jobs: the table ``deps``, and how a finished job releases its dependents.

A row ``(dep, seq)`` means that number `seq` waits for number `dep`. Besides jobs and arrays, a number can be:

- A **list** (`LIST` or above). Jobs with many dependencies share a list (`commands.Needs`). The list waits for each
  dependency and the jobs wait for the list, so 1,000 jobs that need 1,000 others take 2,000 rows instead of a million.
- A **condition**. ``ID:ended`` waits for any final state, and ``ID:failed`` for an unsuccessful one (Slurm's afterany
  and afternotok). The number is the job's plus `ANY_END` or `NO_SUCCESS`.
- `UNREAD`. Jobs wait for it until their own dependencies have been looked up.
- `UNSETTLED`. Finished jobs "wait" for it until all their dependents have been released.
- `UNBOUND`, or a job's number plus `HELD`. These belong to jobs that await the files of others (`gates`).
- The negated number of an array. Its members wait for it until a slot is free (`arrays`).

One entry looks up about `MOST_READ` dependencies and releases `MOST_RELEASED` dependents at most. The following
entries, of any type, do the rest (`QueueState._catch_up`). The remaining work depends only on the rows, never on how
entries were batched.
"""

from __future__ import annotations

import json
import re
from bisect import insort
from collections.abc import Callable, Iterator, Mapping, Sequence
from hashlib import blake2b
from typing import Any, NamedTuple, cast

from coordination.jobs.states import FINISHED
from coordination.queue import specs
from coordination.queue.arrays import ArrayTable
from coordination.queue.commands import NewJob

# These two limits must not change, because the effect of an entry never changes (`commands`).
MOST_READ = 10_000
MOST_RELEASED = 1_000
LIST = 1 << 40
ANY_END = 1 << 42
NO_SUCCESS = 1 << 43
UNREAD = 1 << 50
UNSETTLED = UNREAD + 1
UNBOUND = UNREAD + 2
HELD = 1 << 51
_NAMES_LIST = re.compile(rb',"depends_on_list":([0-9]+)}$')  # the end of a job's spec, see `naming`
_ENDS = {"ended": ANY_END, "failed": NO_SUCCESS}
DID_NOT_FAIL = "did not fail"
TOGETHER = 10  # this many dependencies or more are looked up in one statement
_JOB = "SELECT seq, id, state FROM jobs WHERE id = ?"
BROKEN = ("failed", "cancelled", DID_NOT_FAIL)


def split(dep: str) -> tuple[str, str]:
    """Splits ``ID:ended`` into the id and the condition, which is "" for success."""
    id, colon, end = dep.rpartition(":")
    return (id, end) if colon and end in _ENDS else (dep, "")


def has_dependents(run: Callable[..., Any], seq: int) -> bool:
    """Whether anything waits for this job. True also while some dependencies have not been looked up yet."""
    numbers = (seq, ANY_END + seq, NO_SUCCESS + seq, UNREAD)
    return bool(run("SELECT 1 FROM deps WHERE dep IN (?, ?, ?, ?) LIMIT 1", numbers).fetchall())


def no_job(id: str, array: str | None) -> str:
    """The error for an unknown job. `array` is the array that has yet to create it, if any."""
    if array is not None:
        return f"job {id} is not made yet: it is a member of array {array}, whose turn has not come"
    hint = "; after an id there may be :ended or :failed" if ":" in id else ""
    return f"there is no job {id!r}{hint}"


def stands_for(dep: str, instead: Mapping[str, str]) -> str:
    """Redirects a dependency on a job that was not created to the holder of its unique key, as given by `instead`."""
    id, end = split(dep)
    return instead.get(id, id) + (f":{end}" if end else "")


def renamed(job: NewJob, instead: Mapping[str, str]) -> NewJob:
    """The job with its dependencies replaced as `stands_for` says, in its spec too."""
    deps = tuple(stands_for(dep, instead) for dep in job.depends_on) if instead else job.depends_on
    if instead and (sources := specs.awaited(job.spec)) is not None:
        spec = job.spec  # it names its sources in several places
        for id in {*sources, *(split(dep)[0] for dep in job.depends_on)} & instead.keys():
            spec = spec.replace(id.encode(), instead[id].encode())
        return job._replace(depends_on=deps, spec=spec)
    if deps == job.depends_on:
        return job
    carried = {**json.loads(job.spec), "depends_on": deps}
    return job._replace(depends_on=deps, spec=json.dumps(carried, separators=(",", ":")).encode())


def seen_as(end: str, state: str) -> str:
    """A job's state as seen by dependents with this condition. "completed" releases them."""
    if not end or state not in FINISHED:
        return state
    return "completed" if end == "ended" or state != "completed" else DID_NOT_FAIL


class Dependency(NamedTuple):
    """A job, array or list that others wait for, with its state as they see it ("" for an unfinished array)."""

    seq: int
    id: str
    state: str


def _for(end: str, found: Dependency) -> Dependency:
    """Applies a condition to a dependency."""
    return Dependency(_ENDS[end] + found.seq, found.id, seen_as(end, found.state)) if end else found


class Found(NamedTuple):
    """A job's resolved dependencies. `broken` is the first that failed or was cancelled. `waits` has the numbers of the
    unfinished ones, for ``deps``."""

    broken: Dependency | None
    waits: tuple[int, ...]


NOTHING = Found(None, ())


class Dependencies:
    """The tables ``deps`` and ``lists`` on the state machine's connection."""

    def __init__(
        self,
        run: Callable[..., Any],
        many: Callable[..., Any],
        statements: dict[str, str],
        arrays: ArrayTable,
        new: Mapping[str, Sequence[Any]],
    ) -> None:
        """`run` executes a statement once, and `many` once per row. `new` has the rows of jobs that have not been
        written yet, by id (`QueueState._write_new`)."""
        self._run, self._many, self._q, self._arrays, self._new = run, many, statements, arrays, new
        # Entries before the first with `Submit.bounded` are unbounded, and their effect must not change.
        self.bounded = run("SELECT 1 FROM meta WHERE key = 'bounded'").fetchone() is not None
        self.unsettled: list[int] = [seq for (seq,) in run(self._q["dependents"], (UNSETTLED, -1))]
        self._unread = bool(run(self._q["dependents"], (UNREAD, 1)).fetchall())
        other_ends = "SELECT 1 FROM deps WHERE dep > ? AND dep < ? LIMIT 1"
        self._other_ends = run(other_ends, (ANY_END, UNREAD)).fetchone() is not None
        self.anybody_waits = True  # False if there are no dependents, which saves a lookup per finished job
        self.begin()

    def begin(self) -> None:
        """Resets the work limits before each entry."""
        self.anybody_waits = self.anybody_waits and self._run("SELECT 1 FROM deps LIMIT 1").fetchone() is not None
        self._may_read, self._may_release = (MOST_READ, MOST_RELEASED) if self.bounded else (1 << 62, 1 << 62)

    def bound(self) -> None:
        """Turns on the work limits permanently."""
        if not self.bounded:
            self._run("INSERT INTO meta VALUES ('bounded', 1)")
            self.bounded = True
            self.begin()

    @property
    def behind(self) -> bool:
        """Whether earlier entries have deferred work."""
        return self._unread or bool(self.unsettled)

    # -- what a job waits for ----------------------------------------------------------------------------------------

    def find(self, dep: str) -> Dependency | None:
        """The job or the array that a dependency names, or None."""
        id, end = split(dep) if self.bounded else (dep, "")
        found = self._find(id)
        return found if found is None else _for(end, found)

    def is_broken(self, dep: str) -> bool:
        """Whether a job with this dependency is cancelled immediately."""
        found = self.find(dep)
        return found is not None and found.state in BROKEN

    def find_jobs(self, deps: set[str], known: dict[str, Dependency | None]) -> None:
        """Looks dependencies up among the jobs, all with one statement, and adds those it finds to `known`."""
        unknown = [(dep, *(split(dep) if self.bounded else (dep, ""))) for dep in deps.difference(known)]
        rows = self._many(_JOB, {(id,) for _, id, _ in unknown}) if unknown else ()
        jobs = {row[1]: Dependency(*row) for row in rows}
        known.update((dep, _for(end, jobs[id])) for dep, id, end in unknown if id in jobs)

    def _find(self, id: str) -> Dependency | None:
        new = self._new.get(id)
        if new is not None:
            return Dependency(new[0], id, new[4])
        row = self._run(_JOB, (id,)).fetchone()
        if row is not None:
            return Dependency(*row)
        array = self._arrays.by_id(id)
        return Dependency(array.seq, id, array.state) if array is not None else None

    def of(self, ids: Sequence[str], known: dict[str, Dependency | None] | None = None) -> Found:
        """Resolves a job's dependencies. `known` caches earlier lookups."""
        if not ids:
            return NOTHING
        if self._may_read <= 0:
            self._unread = True
            return Found(None, (UNREAD,))
        self._may_read -= len(ids)
        return self._look_up(ids, {} if known is None else known)

    def _look_up(self, ids: Sequence[str], known: dict[str, Dependency | None]) -> Found:
        broken: Dependency | None = None
        waits: dict[int, None] = {}
        if len(ids) >= TOGETHER:
            self.find_jobs(set(ids), known)
        for id in ids:
            if id not in known:
                known[id] = self.find(id)
            found = known[id]
            if found is None:  # completed and pruned before this job was retried
                continue
            if found.state in BROKEN:
                broken = broken or found
            elif found.state != "completed":
                waits[found.seq] = None
        return Found(broken, tuple(waits))

    def of_list(self, number: int, ids: Sequence[str], known: dict[str, Dependency | None] | None = None) -> Found:
        """Like `of`, for a job that names a list. While any job waits for the list, the list waits for its unfinished
        ids."""
        at = LIST + number
        if not self._waits(at):
            found = self.of(ids, known)
            if found.broken is not None or not found.waits:
                return found
            self.wait(at, found.waits)
        return Found(None, (at,))

    def wait(self, seq: int, waits: Sequence[int]) -> int:
        """Records that `seq` waits for these numbers, and returns their count."""
        self.anybody_waits = self.anybody_waits or bool(waits)
        self._other_ends = self._other_ends or any(ANY_END < dep < UNREAD for dep in waits)
        self._many("INSERT INTO deps VALUES (?, ?)", [(dep, seq) for dep in waits])
        return len(waits)

    def _waits(self, seq: int) -> bool:
        return self._run("SELECT 1 FROM deps WHERE seq = ? LIMIT 1", (seq,)).fetchone() is not None

    # -- lists -------------------------------------------------------------------------------------------------------

    def take_list(self, ids: Sequence[str]) -> int:
        """The number of the list with these ids. Creates the list if necessary."""
        text = json.dumps(ids, separators=(",", ":"))
        digest = blake2b(text.encode(errors="surrogatepass"), digest_size=16).hexdigest()
        (number,) = self._run(self._q["take_list"], (digest, text)).fetchone()
        return cast(int, number)

    def naming(self, number: int, spec: bytes) -> bytes:
        """The spec of a job with the list's number added. Counts the job as one that names the list."""
        self._run("UPDATE lists SET jobs = jobs + 1 WHERE list = ?", (number,))
        return b'%s,"depends_on_list":%d}' % (spec[:-1], number)

    def forget(self, end_of_spec: bytes) -> None:
        """Called when a job is deleted. The list that it names is deleted with the last job that names it."""
        named = _NAMES_LIST.search(end_of_spec) if self.bounded else None
        if named is None:
            return
        number = int(named[1])
        (left,) = self._run("UPDATE lists SET jobs = jobs - 1 WHERE list = ? RETURNING jobs", (number,)).fetchone()
        if not left:
            self._run("DELETE FROM lists WHERE list = ?", (number,))
            self._run("DELETE FROM deps WHERE seq = ?", (LIST + number,))

    def named(self, spec: bytes) -> Found:
        """Resolves the dependencies in a spec."""
        carried = specs.parsed(spec)
        number = carried.get("depends_on_list")
        return self.of(carried.get("depends_on", ())) if number is None else self.of_list(number, self._listed(number))

    def _listed(self, number: int) -> list[str]:
        (text,) = self._run("SELECT ids FROM lists WHERE list = ?", (number,)).fetchone()
        return cast(list[str], json.loads(text))

    # -- finished jobs -------------------------------------------------------------------------------------------------

    def ends(self, seq: int, id: str, state: str) -> list[Dependency]:
        """A finished job's dependency for each condition: success, any final state, and failure."""
        if not self._other_ends:
            return [Dependency(seq, id, state)]
        others = (Dependency(number + seq, id, seen_as(end, state)) for end, number in _ENDS.items())
        return [*others, Dependency(seq, id, state)]

    def release(self, ended: Dependency) -> list[int]:
        """Deletes the rows of the jobs and arrays that wait for this one, and returns their numbers. If there are more
        than this entry may release, the next entries release the others (`unsettled_ends`)."""
        if self.bounded:
            released, is_all = self._release(ended.seq, ended.state == "completed")
            if not is_all and ended.seq not in self.unsettled:
                insort(self.unsettled, ended.seq)
                self._run("INSERT INTO deps VALUES (?, ?)", (UNSETTLED, ended.seq))
            return released
        released = self._waiting_for(ended.seq, -1)
        if released:
            self._run("DELETE FROM deps WHERE dep = ?", (ended.seq,))
        return released

    def _release(self, dep: int, completed: bool) -> tuple[list[int], bool]:
        """The numbers of released dependents, and whether these were all."""
        waiting = self._waiting_for(dep, self._may_release + 1)  # the lists come last
        released: list[int] = []
        last = 0
        for seq in waiting:
            if self._may_release <= 0:
                break
            self._may_release -= 1
            if seq < LIST:
                released.append(seq)
            elif completed:
                self._run("DELETE FROM deps WHERE dep = ? AND seq = ?", (dep, seq))
                if not self._waits(seq):
                    released += self.release(Dependency(seq, "", "completed"))
            else:
                of_list, is_all = self._release(seq, completed)
                released += of_list
                if not is_all:
                    break  # the list keeps waiting for this job, and the next entry continues with it
                self._run("DELETE FROM deps WHERE seq = ?", (seq,))
            last = seq
        else:
            last = LIST
        if waiting:
            self._run("DELETE FROM deps WHERE dep = ? AND seq <= ? AND seq < ?", (dep, last, LIST))
        return released, last == LIST

    def _waiting_for(self, dep: int, most: int) -> list[int]:
        return [seq for (seq,) in self._run(self._q["dependents"], (dep, most)).fetchall()]

    def unsettled_ends(self) -> Iterator[Dependency]:
        """Yields the finished dependencies that still have unreleased dependents, within this entry's limit."""
        while self.unsettled and self._may_release > 0:
            seq = self.unsettled.pop(0)
            self._run("DELETE FROM deps WHERE dep = ? AND seq = ?", (UNSETTLED, seq))
            ended = self._ended(seq)
            if ended is not None:
                yield ended

    def _ended(self, seq: int) -> Dependency | None:
        """The finished dependency with this number. None if the job was retried, so that its dependents keep
        waiting."""
        if LIST <= seq < ANY_END:
            return Dependency(seq, "", "completed")
        end = next((end for end, number in _ENDS.items() if number <= seq < 2 * number), "")
        number = seq - _ENDS.get(end, 0)
        if number in self._arrays:
            array = self._arrays.at(number)
            id, state = array.id, array.state
        else:
            id, state = self._run("SELECT id, state FROM jobs WHERE seq = ?", (number,)).fetchone()
        return Dependency(seq, id, seen_as(end, state)) if state in FINISHED else None

    def is_awaited(self, seq: int) -> bool:
        """Whether this job or array has finished but still has unreleased dependents."""
        return bool(self.unsettled) and any(number + seq in self.unsettled for number in (0, *_ENDS.values()))

    def unread(self) -> Iterator[tuple[int, Found]]:
        """Resolves the dependencies that earlier entries deferred, within this entry's limit. Yields each number with
        its result, after adding its rows to ``deps``, including one for a broken dependency."""
        known: dict[str, Dependency | None] = {}
        while self._unread and self._may_read > 0:
            for seq in self._waiting_for(UNREAD, 1):
                self._run("DELETE FROM deps WHERE dep = ? AND seq = ?", (UNREAD, seq))
                found = self.of(self._names(seq), known)
                if found.broken is not None:
                    known = {}  # the states change: the broken dependency cancels its dependents
                    found = Found(found.broken, (*found.waits, found.broken.seq))
                self.wait(seq, found.waits)
                if self._run("SELECT 1 FROM deps WHERE dep = ? AND seq = ?", (UNBOUND, seq)).fetchone():
                    found = Found(found.broken, (*found.waits, UNBOUND))
                yield seq, found
                break
            else:
                self._unread = False

    def _names(self, seq: int) -> Sequence[str]:
        if seq >= LIST:
            return self._listed(seq - LIST)
        if seq in self._arrays:
            spec = self._arrays.template(self._arrays.at(seq)).spec
        else:
            (spec,) = self._run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchone()
        return specs.parsed(spec).get("depends_on", [])
