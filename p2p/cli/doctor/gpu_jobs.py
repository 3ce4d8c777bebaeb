"""Runs `cuda_probe` on every free GPU of the cluster, for ``doctor --gpus``.

A job cannot ask for a certain GPU. Each node therefore gets as many jobs as it has free GPUs, and each job keeps its
GPU until all have reported. They have the lowest priority, so they preempt nothing.

The first jobs are confined, as those of members are. An unconfined one can create devices that were missing, and would
so hide that fault.
"""

from __future__ import annotations

import inspect
import json
import signal
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import cast

from coordination.findings.finding import Finding
from coordination.http.connection import new_key
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, as_record
from p2p.cli.call import JsonObject
from p2p.cli.client import CliClient, ignoring
from p2p.cli.doctor import cuda_probe, judge_gpus
from p2p.cli.doctor.asking import Progress
from p2p.cli.doctor.judge_gpus import GpuProbe
from p2p.cli.output.terminal import say
from p2p.system.errors import CliError, CommandFailed, UnknownResult

NAME = "doctor-gpus"
START_SECONDS = 10.0  # without any progress, after which jobs that have not started are given up
POLL_SECONDS = 0.2
MAX_OUTPUT_BYTES = 64 << 10
_STOP_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]


def check(client: CliClient, progress: Progress) -> list[Finding]:
    """Checks each free GPU under both kinds of names. Raises CliError."""
    listed = client.get("/gpus")
    counts = Counter(gpu["node"] for gpu in listed["gpus"] if gpu["state"] == "free")
    confined, skipped = _check_confined(client, counts, progress) if counts else ([], [])
    probes: list[GpuProbe] = []
    for naming in ("uuid", "index"):
        if counts:
            progress(f"running a job on each of {counts.total()} GPUs, named by {naming}")
            with _signals_as_interrupts(), _submitted(client, counts, naming) as jobs:
                probes += (found := _collect(client, jobs, naming))
            counts = Counter(probe.node for probe in found if probe.report is not None)
    return judge_gpus.findings(listed["gpus"], listed["unreachable"], probes, confined, skipped)


def _check_confined(
    client: CliClient, counts: Mapping[str, int], progress: Progress
) -> tuple[list[GpuProbe], list[Finding]]:
    """Also returns the reasons for which nodes were left out. Both are empty while confinement is off."""
    state = client.get("/confinement")
    if not (state["enabled"] and state["has_token"]):
        return [], []
    unable = {row["node"]: why for row in state["nodes"] if row["node"] in counts and (why := row["cannot_confine"])}
    skipped = [judge_gpus.not_confined(f"it cannot confine jobs: {why}", node) for node, why in unable.items()]
    if not (counts := {node: count for node, count in counts.items() if node not in unable}):
        return [], skipped
    progress(f"running a confined job on each of {sum(counts.values())} GPUs")
    with _signals_as_interrupts(), _submitted(client, counts, "uuid", confine=True) as jobs:
        return _collect(client, jobs, "uuid"), skipped


def _array(node: str, count: int, naming: str) -> JsonObject:
    return {
        "name": NAME,
        "command": ["p2p-python", "-I", "-"],
        "stdin": inspect.getsource(cuda_probe),
        "array": f"1-{count}",
        "requires": {"node": node, "gpus": 1, "cpus": 0},
        "cuda_devices": naming,
        "priority": 0,
        "max_attempts": 1,
        "grace_seconds": 1,
        "timeout_seconds": 2 * (cuda_probe.PROBE_SECONDS + cuda_probe.HOLD_SECONDS),
    }


@contextmanager
def _submitted(client: CliClient, counts: Mapping[str, int], naming: str, **fields: object) -> Iterator[dict[str, str]]:
    """The node of each job, by its id. The jobs are cancelled at the end."""
    body, key = {"jobs": [_array(node, count, naming) | fields for node, count in counts.items()]}, new_key()
    arrays: list[str] = []
    try:
        try:
            arrays = client.post_once("/jobs", body, key=key)["ids"]
        except (KeyboardInterrupt, UnknownResult):  # the jobs may exist, and the same key returns their ids
            with suppress(CliError):
                arrays = client.post_once("/jobs", body, key=key)["ids"]
            raise
        yield {f"{id}.{n + 1}": node for id, node in zip(arrays, counts, strict=True) for n in range(counts[node])}
    finally:
        try:
            _cancel(client, arrays)
        except KeyboardInterrupt:
            _cancel(client, arrays)
            raise


def _cancel(client: CliClient, arrays: list[str]) -> None:
    for at, id in enumerate(arrays):
        try:
            with ignoring(404, 409):
                client.post_once(f"/jobs/{id}/cancel", {"reason": "the check is over"})
        except CliError as error:
            say(f"warning: the check's jobs were not cancelled ({error}); run: p2pctl cancel {' '.join(arrays[at:])}")
            return


@contextmanager
def _signals_as_interrupts() -> Iterator[None]:
    before = {number: signal.signal(number, signal.default_int_handler) for number in _STOP_SIGNALS}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _collect(client: CliClient, jobs: Mapping[str, str], naming: str) -> list[GpuProbe]:
    """Waits until each job has reported, has finished, or has made no progress for too long."""
    probes: dict[str, GpuProbe] = {}
    states: dict[str, str] = {}
    progressed = time.monotonic()
    while True:
        for id in [id for id in jobs if id not in probes]:
            record = as_record(client.get(f"/jobs/{id}"))
            report = _report(client, id) if record["state"] == "running" else None
            if report is not None or states.get(id) != record["state"]:
                states[id], progressed = record["state"], time.monotonic()
            patience = START_SECONDS + cuda_probe.PROBE_SECONDS * (record["state"] in ("claimed", "running"))
            if report is not None:
                probes[id] = GpuProbe(
                    jobs[id], naming, record["gpus"][0], report, was_unconfined=bool(record.get("unconfined_on"))
                )
            elif outcome.is_over(record) or time.monotonic() - progressed > patience:
                probes[id] = _without_report(jobs[id], naming, record)
        if len(probes) == len(jobs):
            return list(probes.values())
        time.sleep(POLL_SECONDS)


def _without_report(node: str, naming: str, record: AnyRecord) -> GpuProbe:
    id, state = record["id"], record["state"]
    if state in ("pending", "waiting"):
        return GpuProbe(node, naming, why=f"its job did not start: {record.get('why_pending') or state}")
    why = outcome.sentence(record) if outcome.is_over(record) else f"{id} is {state}, but printed nothing"
    return GpuProbe(node, naming, why=f"job {why}", has_failed=state != "cancelled")


def _report(client: CliClient, id: str) -> cuda_probe.CudaReport | None:
    """None until the job has printed it."""
    with suppress(CommandFailed, OSError), client.stream(f"/jobs/{id}/logs", silence=START_SECONDS) as response:
        for line in response.read(MAX_OUTPUT_BYTES).splitlines():
            with suppress(ValueError):
                if isinstance(report := json.loads(line), dict) and "variable" in report:
                    return cast(cuda_probe.CudaReport, report)
    return None
