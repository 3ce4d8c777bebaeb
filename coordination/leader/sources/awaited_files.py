"""Chooses the files of jobs that await other jobs' outputs, once their dependencies have finished (`queue.gates`).

The choice is journaled and becomes part of the job's spec, so every attempt and every later leader sees the same files.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from coordination import job_warnings
from coordination.jobs.experiments.objective import Notation, Objective, check_direction
from coordination.jobs.limits import MAX_JOB_BYTES
from coordination.jobs.records import ArrayRow, JobRecord, LeftFiles, PassedOn
from coordination.jobs.spelling import spelling_of
from coordination.jobs.states import FINISHED
from coordination.jobs.values import file_times
from coordination.jobs.values.indexes import MAX_ARRAY_BYTES
from coordination.leader.core import LeaderCore
from coordination.leader.proposals import entry_slices
from coordination.leader.sources.ended_services import ExitingServices
from coordination.queue import commands as c
from coordination.queue import origins, specs
from coordination.queue.tables import deleted_files
from coordination.reads.experiments import choice
from coordination.reads.reader import QueueReader
from coordination.reads.sources import Unbound

JsonObject = dict[str, Any]
AT_ONCE = 50  # jobs per query


class NoFiles(Exception):
    """The job cannot get its files. The message is for its author."""


class _Abandoned(Exception):
    """The source array was cancelled or has no completed member, so the job is cancelled like any dependent."""


class _Unfinished(Exception):
    """The source was retried after it had released the job, or is a service that is still exiting."""


def ready(reader: QueueReader) -> list[int]:
    """The numbers for `bind_ready`."""
    return reader.sources.ready()


async def bind_ready(leader: LeaderCore, numbers: Sequence[int]) -> None:
    """Binds these jobs and arrays, or ends those that cannot get their files."""
    for some in entry_slices(tuple(numbers), AT_ONCE):
        commands = await leader.ask(partial(_decide, some, leader.now_ms(), ExitingServices.of(leader)))
        for result in await asyncio.gather(*map(leader.propose, commands), return_exceptions=True):
            if isinstance(result, BaseException):
                raise result


def _decide(numbers: Sequence[int], now_ms: int, exits: ExitingServices, reader: QueueReader) -> list[c.Bind]:
    sources, commands = _Sources(reader, exits), []
    for job in filter(None, map(reader.sources.unbound, numbers)):
        try:
            commands.append(c.Bind(now_ms, job.seq, *_bound(job, sources)))
        except NoFiles as error:
            commands.append(c.Bind(now_ms, job.seq, b"", (), str(error)))
        except _Abandoned as error:
            commands.append(c.Bind(now_ms, job.seq, b"", (), str(error), cancel=True))
        except _Unfinished:
            continue
    return commands


def _bound(job: Unbound, sources: _Sources) -> tuple[bytes, tuple[str, ...]]:
    """The job's new spec, and the roots of the trees that it needs."""
    carried = json.loads(job.spec)
    received = _each(carried.get("from", {}), partial(sources.outputs, job))
    inputs = _each(carried.get("inputs", {}), sources.version)
    changes = {"from": received or None, "inputs": inputs or None, specs.AWAITS: None}
    untrusted = (path for path, given in (*received.items(), *inputs.items()) if sources.is_untrusted(given))
    spec = specs.changed(job.spec, changes | {origins.INPUT: carried.get(origins.INPUT) or next(untrusted, None)})
    if _is_too_long(spec, job):
        received = _without_times(received)
        spec = specs.changed(spec, {"from": received or None})
    if _is_too_long(spec, job):
        raise NoFiles("the list of its sources' outputs is too long; collect them in a single job first")
    roots = {root for source in received.values() for ranks in source["trees"].values() for root in ranks.values()}
    roots.update(file_times.roots_of([*received.values(), *inputs.values()]))
    return spec, tuple(sorted(roots | {job_input["root"] for job_input in inputs.values() if "root" in job_input}))


def _is_too_long(spec: bytes, job: Unbound) -> bool:
    return len(spec) > 2 * MAX_JOB_BYTES or len(spec) * job.size > 2 * MAX_ARRAY_BYTES


def _without_times(received: Mapping[str, JsonObject]) -> dict[str, JsonObject]:
    shorter = file_times.without(received)
    for path, source in received.items():
        if "times_of_trees" in source:
            warning = "lacks the modification times of its files, because their list is too long"
            shorter[path]["warning"] = "; ".join(filter(None, [source.get("warning"), warning]))
    return shorter


def _each(by_path: Mapping[str, JsonObject], bind: Callable[[JsonObject], JsonObject]) -> dict[str, JsonObject]:
    bound = {}
    for path, given in by_path.items():
        try:
            bound[path] = given | bind(given)
        except NoFiles as error:
            raise NoFiles(f"there are no files for {path!r}: {error}") from None
    return bound


class _Sources:
    """Reads sources from one snapshot of the queue. `version` and `outputs` return the keys to add to one."""

    def __init__(self, reader: QueueReader, exits: ExitingServices) -> None:
        self._reader, self._exits = reader, exits
        self._of_arrays: dict[tuple[str, str | None], JsonObject] = {}

    def version(self, input: JsonObject) -> JsonObject:
        """The version that the dependencies have published. If none did, the job accepts their failure (``:ended``),
        and gets the newest version."""
        if "published_by" not in input:
            return {}
        name, records = input["name"], [self._reader.job(id, history=False) for id in input["published_by"]]
        versions = [
            record["published"] for record in records if record and record["publish"] == name and "published" in record
        ]
        found = self._reader.files.find(name, max(versions, default=0))
        if found is None and versions:
            raise NoFiles(f"{name}@{max(versions)} was dropped")
        if found is None:
            raise NoFiles(f"{', '.join(input['published_by'])} did not publish {name}")
        return dict(found.as_input())

    def is_untrusted(self, bound: JsonObject) -> bool:
        """Whether a source or an input, with the keys that were added, may come from an untrusted node."""
        if "trees" in bound:
            ids = (f"{bound['job']}.{at}" if at else bound.get("member") or bound["job"] for at in bound["trees"])
            return any(map(self._reader.sources.origin_tags, ids))
        found = self._reader.files.find(bound["name"], bound["version"]) if "published_by" in bound else None
        return found is not None and origins.TAG in found.tags.split()

    def outputs(self, job: Unbound, source: JsonObject) -> JsonObject:
        id, best = source["job"], source.get("best")
        array = self._reader.array_row(id)
        if array is None:
            return self._single(job, self._record(id, any_end=True))
        if array["state"] not in FINISHED:
            raise _Unfinished
        # A job that is submitted or retried after the cancellation of an array is meant to use what is there.
        was_cancelled = array["reason"] and (array["finished_at"] or 0) * 1000 > job.since_ms
        if not array["counts"]["completed"] or (was_cancelled and array["state"] != "completed"):
            raise _Abandoned(f"dependency {id} {array['state']}")
        if (id, best) not in self._of_arrays:
            self._of_arrays[id, best] = self._best(array, best) if best else self._members(array)
        return self._of_arrays[id, best]

    def _single(self, job: Unbound, record: JobRecord) -> JsonObject:
        if record["state"] == "completed":
            return _placed({"": record})
        if specs.parsed(job.spec).get("interactive"):
            return _last_files(record)
        if not record["service"]:
            raise NoFiles(f"{record['id']} did not complete")
        if self._exits.has(record):
            raise _Unfinished
        return _state_of(record)

    def _record(self, id: str, *, any_end: bool = False) -> JobRecord:
        record = self._reader.job(id, history=False)
        if record is None:
            raise NoFiles(f"the record of {id} was deleted")
        if record["state"] not in FINISHED:
            raise _Unfinished
        if record["state"] != "completed" and not any_end:
            raise NoFiles(f"{id} did not complete")
        return record

    def _members(self, array: ArrayRow) -> JsonObject:
        ids = self._reader.sources.completed_members(array["number"], array["count"]).values()
        if len(ids) < array["counts"]["completed"]:
            raise NoFiles(f"the records of some runs of {array['id']} were deleted")
        records = {id.rpartition(".")[2]: self._record(id) for id in ids}
        empty = [index for index, record in records.items() if _stopped_without_files(record)]
        if len(empty) == len(records):
            raise NoFiles(f"every completed run of {array['id']} was stopped early, before it had saved any outputs")
        placed = _placed({index: record for index, record in records.items() if index not in empty})
        warnings = []
        if len(ids) < array["count"]:
            warnings.append(f"has only the {len(ids):,} of {array['count']:,} runs that completed")
        if empty:
            which = "runs {}, which were" if empty[1:] else "run {}, which was"
            stopped = which.format(job_warnings.first_of(empty))
            warnings.append(f"has no folder for {stopped} stopped early before saving any outputs")
        return placed | ({"warning": "; ".join(warnings)} if warnings else {})

    def _best(self, array: ArrayRow, best: str) -> JsonObject:
        try:
            check_direction(best)  # an earlier release may have accepted the job
        except ValueError as error:
            raise NoFiles(f"best {error}") from None
        goal, size, completed = Objective.parse(best), array["count"], array["counts"]["completed"]
        members = self._reader.runs.members(array["id"])
        runs = [run for run in members if run["state"] == "completed"]
        if (found := choice.choose(goal, members)) is None:
            names = sorted({name for run in runs for name in run["metrics"]})
            known = f"they have {job_warnings.first_of(names)}" if names else "they have no metrics"
            known = "it ended as NaN or infinite" if goal.metric in names else known
            raise NoFiles(f"no completed run of {array['id']} has a value of {goal.metric!r}; {known}")
        record = self._record(found.run["id"])
        chosen = _placed({"": record}) | {"member": record["id"], "params": record["params"], "score": found.score}
        chosen |= {"note": found.note} if found.note else {}
        ranked, warnings = len(runs) - found.unscored, found.warnings
        warnings += [] if Notation.parse(best).direction else choice.about_direction(goal, members)
        if ranked < size:
            left_out = {
                "did not complete": size - completed,
                "had been deleted": completed - len(runs),
                f"had no value of {goal.metric}": found.unscored,
            }
            why = " and ".join(f"{n:,} {what}" for what, n in left_out.items() if n)
            warnings = [f"is the best of only {ranked:,} of {size:,} runs, because {why}", *warnings]
        elif warnings:
            warnings = [f"is from {record['id']}", *warnings]
        if warnings:
            chosen["warning"] = "; ".join(warnings)
        return chosen


def _placed(records: Mapping[str, JobRecord]) -> JsonObject:
    """The trees of completed jobs, by folder and rank. `rank_folders` is as in
    `p2p.transfer.fetching.results.left_by`."""
    some = next(iter(records.values()))
    trees = {"trees": {folder: _trees(record) for folder, record in records.items()}}
    if times := {folder: by_rank for folder, record in records.items() if (by_rank := _times(record))}:
        trees["times_of_trees"] = times
    return trees | ({"rank_folders": True} if some["nodes"] > 1 and not some["output_paths"] else {})


def _stopped_without_files(record: JobRecord) -> bool:
    has_files = any(output["files"] for output in record["outputs"] if output["attempt"] == record["attempt"])
    return record["stopped_early"] and not has_files and "files_deleted" not in record


def _state_of(service: JobRecord) -> JsonObject:
    """The files with which a failed or cancelled service would restart. Its published files may have half a save."""
    if (snapshot := service["snapshot"]) is None or not _in_snapshot(service):
        return _last_files(service)
    placed = _last_files(service | {"outputs": []})
    if not snapshot["final"]:
        when = time.strftime("%Y-%m-%d at %H:%M:%S UTC", time.gmtime(snapshot["at"]))
        placed["warning"] = (
            f"is the snapshot of {when}, when {service['id']} was still running; later changes are missing"
        )
    return placed


def _in_snapshot(record: JobRecord) -> list[LeftFiles]:
    """The outputs in the newest snapshot of a job, in the form of those that it has published."""
    if (snapshot := record["snapshot"]) is None:
        return []
    return [
        LeftFiles(
            attempt=snapshot["attempt"],
            rank=member["rank"],
            root=tree["root"],
            size=tree["size"],
            files=tree["files"],
            ok=False,
        )
        for member in snapshot["members"]
        if (tree := member["outputs"])
    ]


def _last_files(record: JobRecord) -> JsonObject:
    """What the newest attempt of a failed or cancelled job left."""
    left = [*_in_snapshot(record), *record["outputs"]]  # an attempt's published files replace its snapshot
    return _placed({"": record | {"outputs": left, "attempt": max((output["attempt"] for output in left), default=0)}})


def passed_on(record: JobRecord) -> dict[int, PassedOn]:
    """What other jobs get from the job's last attempt, by rank."""
    left = (output for output in record["outputs"] if output["attempt"] == record["attempt"])
    return {output["rank"]: output.get("passed_on") or output for output in left}


def _times(record: JobRecord) -> dict[str, str]:
    """For those of the job's `_trees` that have times."""
    return {str(rank): tree["times"] for rank, tree in passed_on(record).items() if "times" in tree}


def _trees(record: JobRecord) -> dict[str, str]:
    dropped = next(filter(job_warnings.SOME_OUTPUTS_DROPPED.matches, record["warning_details"]), None)
    if dropped and record["state"] == "completed":  # the files of a job that has failed are known to be partial
        raise NoFiles(f"the outputs of {record['id']} are incomplete; {dropped['message']}")
    trees = passed_on(record)
    if any(tree["files"] for tree in trees.values()):
        return {str(rank): tree["root"] for rank, tree in trees.items()}
    if "files_deleted" in record:
        raise NoFiles(f"the outputs of {record['id']} were {deleted_files.describe(record['files_deleted'])}")
    if record["stopped_early"]:
        raise NoFiles(f"{record['id']} was stopped early, before it had saved any outputs")
    option = spelling_of(record).option("--output")
    advice = f"each completed job of a source must write a file to $P2P_OUTPUT_DIR, or to a path given with {option}"
    raise NoFiles(f"{record['id']} left no outputs; {advice}")
