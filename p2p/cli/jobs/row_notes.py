"""What a list of jobs must show, but its rows do not contain: the warnings of arrays, and nodes that are gone."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice

from coordination.http.endpoint import JsonObject
from coordination.jobs.received import AnyRecord, job_path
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
            found[id] = ask(job_path(id)).get("warning_details", [])
    return [job | {"warning_details": found[job["id"]]} if job.get("id") in found else job for job in jobs]


def gone_nodes(ask: Ask, jobs: Iterable[AnyRecord]) -> dict[str, str]:
    """``{"n1": "has been dead for 12 s"}``, if some of the jobs are in progress."""
    if any(job["state"] in ("claimed", "running") and "counts" not in job for job in jobs):
        with suppress(CliError):
            nodes = ask("/nodes?consistency=stale")["nodes"]
            return {name: _absence(node) for name, node in nodes.items() if gone_for(node)}
    return {}


def _absence(node: JsonObject) -> str:
    if node["state"] == "dead":
        return f"has been {gone_for(node)}" if node.get("last_seen_age") is not None else "is dead"
    return "has left the cluster" if node["state"] == "left" else "is not responding"
