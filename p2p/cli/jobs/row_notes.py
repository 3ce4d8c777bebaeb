"""What a list of jobs must show, but its rows do not contain: the warnings of arrays, and nodes that are gone."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from itertools import islice

from coordination.http.endpoint import JsonObject
from coordination.jobs.received import AnyRecord, job_path, records_in
from coordination.wording import few
from p2p.cli.output.cluster import gone_for
from p2p.cli.output.shapes import whole
from p2p.cli.parallel import prefetching
from p2p.system.errors import CliError

MOST_ARRAYS = 10  # each takes a request
MOST_RUNS = 1_000  # the warnings of a larger array are slow to collect

Ask = Callable[[str], JsonObject]


def with_array_warnings(ask: Ask, jobs: list[AnyRecord]) -> list[AnyRecord]:
    """The rows, with the warnings of the first arrays among them."""
    small = (job["id"] for job in jobs if "counts" in job and whole(job.get("count")) <= MOST_RUNS)
    arrays = list(islice(small, MOST_ARRAYS))
    ask = prefetching(ask, map(job_path, arrays[1:]))
    found = {}
    with suppress(CliError):
        for id in arrays:
            found[id] = ask(job_path(id))["warning_details"]
    return [job | {"warning_details": found[job["id"]]} if job.get("id") in found else job for job in jobs]


def node_troubles(ask: Ask, jobs: Iterable[AnyRecord]) -> dict[str, str]:
    """A warning, by id, for each job or array that is in progress on a dead or suspect node. The queue shows such a job
    as in progress until its lease expires."""
    active = [job for job in jobs if _states_in_progress(job)]
    troubles = {}
    with suppress(CliError):
        if active and (gone := _gone_nodes(ask)):
            troubles = {job["id"]: _of_job(job, gone) for job in active if "counts" not in job}
            arrays = [job for job in active if "counts" in job]
            for array in arrays[:MOST_ARRAYS]:
                troubles[array["id"]] = _of_array(ask, array, gone)
    return {id: text for id, text in troubles.items() if text}


def _states_in_progress(job: AnyRecord) -> list[str]:
    counts = job["counts"] if "counts" in job else {job["state"]: 1}
    return [state for state in ("claimed", "running") if counts.get(state)]


def _of_job(job: AnyRecord, gone: Mapping[str, str]) -> str:
    absences = _absences([job], gone)
    return f"{', '.join(absences)}: unless it returns soon, the job is requeued" if absences else ""


def _of_array(ask: Ask, array: AnyRecord, gone: Mapping[str, str]) -> str:
    runs: list[AnyRecord] = []
    for state in _states_in_progress(array):
        runs += records_in(ask(f"/jobs?array={array['id']}&state={state}&limit={MOST_RUNS}&consistency=stale"))
    indexes = sorted({int(run["id"].partition(".")[2]) for run in runs if _absences([run], gone)})
    if not indexes:
        return ""
    absences = _absences(runs, gone)
    returns = "it returns" if len(absences) == 1 else "they return"
    which = f"run {indexes[0]} is" if len(indexes) == 1 else f"runs {few(indexes)} are"
    return f"{few(absences)}: unless {returns} soon, {which} requeued"


def _absences(jobs: Iterable[AnyRecord], gone: Mapping[str, str]) -> list[str]:
    workers: set[str] = set()
    for job in jobs:
        workers |= {str(member["worker"]) for member in job.get("members", ())} or {str(job.get("worker"))}
    return [f"{node} {gone[node]}" for node in sorted(workers) if node in gone]


def _gone_nodes(ask: Ask) -> dict[str, str]:
    """``{"n1": "has been dead for 12 s"}``."""
    nodes = ask("/nodes?consistency=stale")["nodes"]
    return {name: _absence(node) for name, node in nodes.items() if gone_for(node)}


def _absence(node: JsonObject) -> str:
    if node["state"] == "dead":
        return f"has been {gone_for(node)}" if node.get("last_seen_age") is not None else "is dead"
    return "has left the cluster" if node["state"] == "left" else "is not responding"
