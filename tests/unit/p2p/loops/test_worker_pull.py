"""A worker that loses its runner or its leader forgets no job and starts none twice."""

from __future__ import annotations

import asyncio
import json
import socket
import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from config.settings import WorkerSettings
from coordination.errors import OutcomeUnknown, Refused
from coordination.jobs.features import STOP_SIGNALS
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import AttemptId, StopNotice
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue.commands import AttemptDone, Began
from coordination.scheduling.fit import GpuOffer, Offer
from p2p.loops.base import ErrorCount
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.runner.client import ActivitySample, AttemptReport, RunnerUnavailable, StartSpec
from p2p.runner.protocol import VERSION
from p2p.system.tasks import cancel_all
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.gpu_faults import GpuFaults
from p2p.worker.attempt.local_job import Key
from p2p.worker.credentials.job_secrets import JobSecrets
from p2p.worker.disk import folder_pruning
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.hooks import AttemptHook, WorkerHooks
from p2p.worker.launch.start_specs import StartSpecs
from p2p.worker.leader_errors import LeaderRetries
from p2p.worker.lifecycle import starting
from p2p.worker.lifecycle.results import result_of
from p2p.worker.snapshots.resume_check.checks import ResumeChecks
from p2p.worker.to_leader.activity import changed_progress
from tests.support.patience import HUNG
from tests.unit.p2p.worker.parts import new_job_files


class FakeRunner:
    """Records requests. `lose` drops the connection, and each of `failing_calls` fails once as if disconnected."""

    runner_version = VERSION
    outdated = is_other_build = is_too_old = False
    differences = ()

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self.known: list[AttemptReport] = []
        self.started: list[Key] = []
        self.stopped: list[Key] = []
        self.acked: list[Key] = []
        self.failing_calls: set[str] = set()
        self.connected = False
        self.connections = 0

    async def connect(self) -> list[AttemptReport]:
        self.connected = True
        self.connections += 1
        return self.known

    async def secrets(self, key: Key) -> list[str]:
        return []

    def _check(self, what: str) -> None:
        if what in self.failing_calls:
            self.failing_calls.discard(what)
            raise RunnerUnavailable(f"lost while asked to {what}")

    async def start(self, specs: list[StartSpec]) -> None:
        self._check("start")
        self.started.extend(spec.key for spec in specs)
        for _ in range(3):
            await asyncio.sleep(0)  # a full pipe

    async def stop(self, job: str, attempt: int, *, reason: str, grace_seconds: float, signal: int = 0) -> None:
        self._check("stop")
        self.stopped.append((job, attempt))
        self.last_grace_seconds = grace_seconds

    async def ack(self, items: list[Key]) -> None:
        self._check("ack")
        self.acked.extend(items)

    async def sample(self) -> list[Any]:
        return []

    async def shutdown(self) -> None:
        self.outdated = self.is_other_build = self.is_too_old = False

    async def close(self) -> None:
        self.connected = False

    def lose(self) -> None:
        self._worker.loop.on_lost()

    def report(self, *reports: AttemptReport) -> None:
        self._worker.loop.on_report(list(reports))


class FakeDispatcher:
    """A fake dispatcher with scripted responses."""

    notice_seconds = 0.0

    def __init__(self) -> None:
        self.claims: asyncio.Queue[tuple[list[dict[str, Any]], list[StopNotice]]] = asyncio.Queue()
        self.beats: list[tuple[list[AttemptId], bool]] = []
        self.stale: list[AttemptId] = []
        self.finished: list[AttemptDone] = []
        self.reports: list[int] = []
        self.describing = asyncio.Event()
        self.describing.set()
        self.finish_errors: list[Exception] = []
        self.leaves: list[float] = []
        self.has_no_leader = False
        self.leaders_seen = 1
        self.room: WorkerCapacity | None = None

    def update_capacity(self, room: WorkerCapacity) -> None:
        self.room = room

    async def claim(self, worker: str, *, wait_seconds: float) -> tuple[list[dict[str, Any]], list[StopNotice]]:
        return await self.claims.get()

    async def heartbeat(
        self, worker: str, beats: list[Beat], *, first: bool, whole: bool = False, **reports: Any
    ) -> tuple[list[AttemptId], list[AttemptId]]:
        self.beats.append(([AttemptId(beat.activity.job, beat.activity.attempt) for beat in beats], first))
        return list(self.stale), []

    async def keep(self, worker: str, saved: tuple[Began, ...]) -> None: ...

    async def note_attempts(self, *notes: Any) -> None: ...

    async def send_metrics(self, items: Any) -> None: ...

    async def describe(self, keys: list[Key]) -> dict[Key, dict[str, Any]]:
        await self.describing.wait()
        return {key: {"id": key[0], "attempt": key[1], "requires": {}} for key in keys}

    async def finish(self, items: tuple[AttemptDone, ...]) -> list[Refused | None]:
        if self.finish_errors:
            raise self.finish_errors.pop(0)
        self.finished.extend(items)
        self.reports.append(len(items))
        return [None] * len(items)

    def mono_ms(self) -> int:
        return 0

    async def leave(self, worker: str, seconds: float) -> None:
        self.leaves.append(seconds)
        if self.has_no_leader:
            raise Refused(503, "nobody is known to lead; nothing was done")

    def give(self, job: str, attempt: int = 1) -> None:
        self.claims.put_nowait(([{"id": job, "attempt": attempt, "command": ["true"], "requires": {}}], []))

    @property
    def first_beats(self) -> list[list[AttemptId]]:
        return [beats for beats, first in self.beats if first]


class NoSnapshots:
    def __init__(self) -> None:
        self.resume_checks, self.gpu_faults = ResumeChecks(), GpuFaults(None)

    async def turn(self, jobs) -> None: ...

    async def before_stop(self, jobs) -> None: ...

    def reported(self, job) -> None: ...

    def has_files(self, job) -> bool:
        return False


def pull_loop(dispatcher: Any, place: Allocations, runner: Any, **options: Any) -> WorkerPullLoop:
    """A loop whose jobs have no files."""
    errors = ErrorCount(WorkerPullLoop.name)
    retries = LeaderRetries(asyncio.sleep, errors.add)
    return WorkerPullLoop(
        dispatcher,
        place,
        StartSpecs(place, WorkerHooks(), "http://127.0.0.1:1"),
        runner,
        WorkerSettings(),
        lease_seconds=30,
        retries=retries,
        errors=errors,
        secrets=JobSecrets(place.node, dispatcher, runner, retries.until_answered),
        **{"files": new_job_files(Mock(), NoSnapshots(), Mock())} | options,
    )


class Worker:
    def __init__(self, folder: Path, new_runner: Any = FakeRunner, **options: Any) -> None:
        self.dispatcher = FakeDispatcher()
        self.is_far = False
        place = Allocations("n1", Offer(node="n1", cpus=64), folder, 64)
        self.runner = new_runner(self)
        self.loop = pull_loop(
            self.dispatcher, place, self.runner, heartbeat_seconds=3_600, is_far=lambda: self.is_far, **options
        )

    async def until(self, what: Any) -> None:
        async with asyncio.timeout(HUNG):
            while not what():
                await asyncio.sleep(0.001)

    async def holds(self, job: str) -> None:
        """Claim a job and wait until it has started."""
        self.dispatcher.give(job)
        await self.until(lambda: (job, 1) in self.runner.started)


@pytest.fixture
async def worker(tmp_path: Path, quick_retries: None) -> AsyncIterator[Worker]:
    made = Worker(tmp_path)
    made.loop.interval_seconds = 0.001
    task = asyncio.create_task(made.loop.run())
    yield made
    task.cancel()
    assert (await asyncio.wait([task], timeout=HUNG))[0]


def running(job: str, attempt: int = 1) -> AttemptReport:
    return AttemptReport(job=job, attempt=attempt, state="running", pid=1, started_ms=5)


def ended(job: str, code: int = 0) -> AttemptReport:
    return AttemptReport(job=job, attempt=1, state="exited", started_ms=5, ended_ms=6, exit_code=code, reason="exit")


async def test_first_heartbeat_of_a_connection_lists_all_attempts(worker: Worker) -> None:
    await worker.until(lambda: worker.dispatcher.first_beats == [[]])
    await worker.holds("a")
    worker.runner.known = [running("a")]
    worker.runner.lose()
    await worker.until(lambda: worker.dispatcher.first_beats == [[], [AttemptId("a", 1)]])


async def test_an_outdated_runner_is_replaced_once_idle_and_its_undelivered_result_is_kept(worker: Worker) -> None:
    await worker.holds("a")
    await worker.holds("b")
    worker.runner.outdated = True
    worker.runner.known = [running("a"), running("b")]
    worker.runner.lose()
    await worker.until(lambda: len(worker.dispatcher.first_beats) == 2)
    worker.runner.report(ended("a"))
    await worker.until(lambda: worker.runner.acked == [("a", 1)])
    assert worker.runner.outdated
    worker.runner.known = [ended("b")]
    worker.runner.report(ended("b"))
    await worker.until(lambda: ("b", 1) in worker.runner.acked and not worker.runner.outdated)
    assert {(item.id, item.ok) for item in worker.dispatcher.finished} == {("a", True), ("b", True)}
    await worker.holds("c")
    assert worker.runner.started == [("a", 1), ("b", 1), ("c", 1)]


async def test_node_with_too_old_a_runner_offers_no_slot_until_its_last_job_has_finished(worker: Worker) -> None:
    await worker.holds("a")
    runner, dispatcher = worker.runner, worker.dispatcher
    runner.outdated = runner.is_other_build = runner.is_too_old = True
    runner.known = [running("a"), running("b")]
    runner.lose()
    await worker.until(lambda: dispatcher.room is not None and dispatcher.room.max_jobs <= 0)
    assert dispatcher.room is not None
    assert dispatcher.room.max_jobs + 2 <= 0, "preempting both jobs would not free a slot"
    assert STOP_SIGNALS not in dispatcher.room.free.features
    dispatcher.claims.put_nowait(([], [StopNotice("a", 1, "drained")]))
    await worker.until(lambda: runner.stopped == [("a", 1)])
    runner.report(ended("a"))
    await worker.until(lambda: runner.acked == [("a", 1)])
    assert dispatcher.room.max_jobs + 1 <= 0
    runner.known = [ended("b")]
    runner.report(ended("b"))  # the claim that waits gets no response
    await worker.until(lambda: dispatcher.room.max_jobs == 64 and ("b", 1) in runner.acked)
    assert STOP_SIGNALS in dispatcher.room.free.features


async def test_gang_port_is_reserved_until_the_first_member_starts(worker: Worker) -> None:
    await worker.until(lambda: worker.dispatcher.room is not None and worker.dispatcher.room.ports)
    assert worker.dispatcher.room is not None
    port = worker.dispatcher.room.ports[0]
    with socket.socket() as somebody, pytest.raises(OSError, match="in use"):
        somebody.bind(("127.0.0.1", port))
    gang = {"rank": 0, "members": ["n1", "n2"], "master_addr": "127.0.0.1", "master_port": port, "key": "k"}
    gang["addresses"] = ["127.0.0.1"] * 2
    told = {"id": "g", "attempt": 1, "command": ["true"], "requires": {}, "gang": gang}
    worker.dispatcher.claims.put_nowait(([told], []))
    await worker.until(lambda: ("g", 1) in worker.runner.started)
    with socket.socket() as member:
        member.bind(("127.0.0.1", port))
    await worker.until(lambda: worker.dispatcher.room is not None and port not in worker.dispatcher.room.ports)


async def test_attempt_from_before_a_restart_is_adopted_not_started(worker: Worker) -> None:
    worker.runner.known = [running("old")]
    worker.runner.lose()
    await worker.until(lambda: [AttemptId("old", 1)] in worker.dispatcher.first_beats)
    assert worker.runner.started == []
    assert worker.loop.running_jobs() == 1


async def test_job_that_finishes_during_adoption_is_reported(worker: Worker) -> None:
    await worker.until(lambda: worker.dispatcher.first_beats == [[]])
    worker.dispatcher.describing.clear()
    worker.runner.known = [running("old")]
    worker.runner.lose()
    await worker.until(lambda: worker.runner.connections == 2)
    worker.runner.report(ended("old"))
    worker.dispatcher.describing.set()
    await worker.until(lambda: [item.id for item in worker.dispatcher.finished] == ["old"])
    await worker.until(lambda: worker.loop.running_jobs() == 0)


async def test_a_job_the_runner_never_got_is_started_over_the_next_connection(worker: Worker) -> None:
    worker.runner.failing_calls = {"start"}
    worker.dispatcher.give("a")
    await worker.until(lambda: worker.runner.connections == 2)
    await worker.until(lambda: worker.runner.started == [("a", 1)])


async def test_a_job_the_runner_has_is_not_started_again(worker: Worker) -> None:
    await worker.holds("a")
    worker.runner.known = [running("a")]
    worker.runner.lose()
    await worker.until(lambda: len(worker.dispatcher.first_beats) == 2)
    assert worker.runner.started == [("a", 1)]


async def test_running_attempt_that_a_new_runner_does_not_know_fails_and_is_not_started_again(worker: Worker) -> None:
    await worker.holds("a")
    worker.runner.report(running("a"))
    worker.runner.lose()
    await worker.until(lambda: len(worker.dispatcher.first_beats) == 2)
    assert worker.runner.started == [("a", 1)]
    await worker.until(lambda: worker.dispatcher.finished)
    assert [(item.cause, item.started_ms) for item in worker.dispatcher.finished] == [("runner_lost", 5)]


async def test_result_of_an_unstarted_attempt_survives_a_lost_connection(worker: Worker) -> None:
    worker.runner.failing_calls = {"ack"}
    claimed = {"id": "a", "attempt": 1, "command": ["true"], "requires": {}}
    worker.dispatcher.claims.put_nowait(([claimed], [StopNotice("a", 1, "cancelled")]))
    await worker.until(lambda: worker.runner.acked == [("a", 1)])


async def test_result_is_acknowledged_to_the_runner_only_after_the_leader_accepts_it(worker: Worker) -> None:
    worker.dispatcher.finish_errors = [OutcomeUnknown("?"), Refused(503, "no"), OutcomeUnknown("?")]
    await worker.holds("a")
    worker.runner.report(ended("a", 3))
    await worker.until(lambda: worker.runner.acked)
    assert worker.dispatcher.finish_errors == []
    assert [(done.id, done.exit_code, done.ok) for done in worker.dispatcher.finished] == [("a", 3, False)]
    assert worker.runner.acked == [("a", 1)]


async def test_result_is_reported_again_if_its_acknowledgement_is_lost(worker: Worker) -> None:
    await worker.holds("a")
    worker.runner.failing_calls = {"ack"}
    worker.runner.known = [ended("a")]
    worker.runner.report(ended("a"))
    await worker.until(lambda: worker.runner.acked)
    assert [done.id for done in worker.dispatcher.finished] == ["a", "a"]
    await worker.until(lambda: not worker.loop.allocations.jobs)


async def test_folders_are_pruned_sooner_when_many_jobs_finish(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    tidied: list[int] = []

    def tidy(*most: float) -> int:
        tidied.append(worker.loop.ended.total())
        return 0

    monkeypatch.setattr(folder_pruning, "PRUNE_CHECK_SECONDS", 0.001)
    monkeypatch.setattr(worker.loop.allocations, "prune", tidy)
    worker.loop._pruner._settings = WorkerSettings(keep_folders=8)
    worker.runner.lose()
    await worker.until(lambda: tidied == [0])
    for job in "abc":
        await worker.holds(job)
        worker.runner.report(ended(job))
    await worker.until(lambda: tidied == [0, 3])


async def test_result_from_before_a_restart_is_reported(worker: Worker) -> None:
    worker.runner.known = [ended("old", 4)]
    worker.runner.lose()
    await worker.until(lambda: worker.runner.acked == [("old", 1)])
    assert [(done.id, done.exit_code) for done in worker.dispatcher.finished] == [("old", 4)]


async def test_kill_lost_with_its_connection_is_repeated(worker: Worker) -> None:
    await worker.holds("a")
    worker.runner.known = [running("a")]
    worker.runner.failing_calls = {"stop"}
    worker.dispatcher.stale = [AttemptId("a", 1)]
    worker.dispatcher.claims.put_nowait(([], [StopNotice("a", 1)]))
    await worker.until(lambda: worker.runner.stopped == [("a", 1)])


async def test_kill_is_requested_once_per_connection(worker: Worker) -> None:
    await worker.holds("a")
    for _ in range(3):
        worker.dispatcher.claims.put_nowait(([], [StopNotice("a", 1)]))
    await worker.until(lambda: worker.dispatcher.claims.empty())
    await worker.holds("b")
    assert worker.runner.stopped == [("a", 1)]


async def test_attempt_that_is_stopped_in_the_response_to_its_claim_never_starts(worker: Worker) -> None:
    worker.loop.gpu_faults.sampler = SimpleNamespace(reading=NodeGpuReading(), poke=lambda: None)
    claimed = [{"id": job, "attempt": 1, "command": ["true"], "requires": {}, "gpus": [job]} for job in "ab"]
    worker.dispatcher.claims.put_nowait((claimed, [StopNotice("a", 1, "cancelled")]))
    await worker.until(lambda: worker.runner.started)
    assert worker.runner.started == [("b", 1)]
    await worker.until(lambda: worker.dispatcher.finished)
    assert [(item.id, item.cause, item.started_ms) for item in worker.dispatcher.finished] == [("a", "cancelled", 0)]


@pytest.mark.parametrize("kills", [False, True])
@pytest.mark.parametrize("reconnects", [False, True])
async def test_attempt_that_is_stopped_while_its_input_is_written_never_starts(
    worker: Worker, monkeypatch: pytest.MonkeyPatch, kills: bool, reconnects: bool
) -> None:
    writing, stopped = threading.Event(), threading.Event()

    def write(jobs: Any) -> None:
        if not worker.runner.failing_calls:
            writing.set()
            stopped.wait(HUNG)

    monkeypatch.setattr(starting, "has_input_files", lambda job: job.id == "a")
    monkeypatch.setattr(starting, "write_input_files", write)
    worker.runner.failing_calls = {"start"} if reconnects else set()
    worker.dispatcher.give("a")
    await worker.until(writing.is_set)
    if kills:
        await worker.loop.kill_attempt(worker.loop.allocations.jobs["a", 1], "gpu_failed", "its GPU failed")
    else:
        await worker.loop.end_attempt(("a", 1), "gpu_failed", "its GPU failed")
    stopped.set()
    await worker.holds("b")
    assert worker.runner.started == [("b", 1)]
    await worker.until(lambda: worker.dispatcher.finished)
    assert [(item.id, item.cause, item.started_ms) for item in worker.dispatcher.finished] == [("a", "gpu_failed", 0)]


async def test_of_two_attempts_of_one_job_the_older_is_killed(worker: Worker) -> None:
    worker.dispatcher.stale = [AttemptId("a", 1)]
    worker.runner.known = [running("a", 2), running("a", 1)]
    worker.runner.lose()
    await worker.until(lambda: worker.runner.stopped)
    assert worker.runner.stopped == [("a", 1)]


async def test_both_attempts_of_one_job_are_killed_when_both_are_named(worker: Worker) -> None:
    worker.dispatcher.stale = [AttemptId("a", 2), AttemptId("a", 1)]
    worker.runner.known = [running("a", 2), running("a", 1)]
    worker.runner.lose()
    await worker.until(lambda: sorted(worker.runner.stopped) == [("a", 1), ("a", 2)])


@pytest.mark.parametrize("steps", range(12))
async def test_worker_can_be_cancelled_at_any_moment_of_a_claim(tmp_path: Path, steps: int) -> None:
    worker = Worker(tmp_path)
    task = asyncio.create_task(worker.loop.run())
    await worker.until(lambda: worker.dispatcher.first_beats)
    worker.dispatcher.give("a")
    for _ in range(steps):
        await asyncio.sleep(0)
    task.cancel()
    assert (await asyncio.wait([task], timeout=HUNG))[0]
    assert task.cancelled()
    assert not worker.loop.allocations.jobs or worker.runner.started == [("a", 1)], "claimed, and never handed over"


async def test_results_are_sent_in_reports_of_bounded_size(worker: Worker) -> None:
    heavy = json.dumps("x" * 1_000_000)
    jobs = [f"j{n}" for n in range(10)]
    for job in jobs:
        folder = worker.loop.allocations.attempt_folder(job, 1)
        folder.mkdir()
        (folder / "result.json").write_text(heavy)
    worker.runner.known = [ended(job) for job in jobs]
    worker.runner.lose()
    await worker.until(lambda: len(worker.dispatcher.finished) == len(jobs))
    assert max(worker.dispatcher.reports) <= 5
    assert sorted(item.id for item in worker.dispatcher.finished) == jobs


async def end_of(worker: Worker, report: AttemptReport, **files: str) -> AttemptDone:
    """Return the result that the leader receives for an attempt that left these files."""
    folder = worker.loop.allocations.attempt_folder(report.job, report.attempt)
    folder.mkdir()
    for name, text in files.items():
        (folder / name.replace("_json", ".json")).write_text(text)
    worker.runner.known = [report]
    worker.runner.lose()
    await worker.until(lambda: worker.dispatcher.finished)
    (item,) = worker.dispatcher.finished
    return item


def stopped(job: str, reason: str) -> AttemptReport:
    return AttemptReport(job=job, attempt=1, state="exited", started_ms=5, ended_ms=6, exit_code=0, reason=reason)


@pytest.mark.parametrize("reason", ["preempted", "drained", "timeout", "cancelled"])
async def test_checkpoint_of_a_stopped_attempt_is_sent_with_its_result(worker: Worker, reason: str) -> None:
    item = await end_of(worker, stopped("j", reason), checkpoint_json='{"step": 7}')
    assert (item.ok, item.cause, item.checkpoint) == (False, reason, b'{"step":7}')


async def test_completed_attempt_leaves_no_checkpoint(worker: Worker) -> None:
    item = await end_of(worker, ended("j"), checkpoint_json='{"step": 7}')
    assert (item.ok, item.checkpoint) == (True, None)


@pytest.mark.parametrize(
    ("text", "words"),
    [("{half", "checkpoint.json is not JSON"), ('"' + "x" * (64 << 10) + '"', "checkpoint.json is larger than 65536")],
)
async def test_invalid_checkpoint_is_reported_in_the_error(worker: Worker, text: str, words: str) -> None:
    item = await end_of(worker, ended("j", 1), checkpoint_json=text)
    assert item.checkpoint is None
    assert item.error is not None and words in item.error


async def test_previous_checkpoint_is_restored_before_the_process_starts(worker: Worker) -> None:
    folder = worker.loop.allocations.attempt_folder("j", 2)
    description = {"id": "j", "attempt": 2, "command": ["true"], "requires": {}, "checkpoint": {"step": 7}}
    worker.dispatcher.claims.put_nowait(([description], []))
    await worker.until(lambda: worker.runner.started == [("j", 2)])
    assert json.loads((folder / "checkpoint.json").read_text()) == {"step": 7}
    assert folder.stat().st_mode & 0o777 == 0o700


async def test_checkpoint_written_by_the_attempt_is_not_overwritten(worker: Worker) -> None:
    """The start is repeated after a lost runner connection, when the attempt may already be running."""
    folder = worker.loop.allocations.attempt_folder("j", 2)
    folder.mkdir()
    (folder / "checkpoint.json").write_text('{"step": 8}')
    description = {"id": "j", "attempt": 2, "command": ["true"], "requires": {}, "checkpoint": {"step": 7}}
    worker.dispatcher.claims.put_nowait(([description], []))
    await worker.until(lambda: worker.runner.started == [("j", 2)])
    assert json.loads((folder / "checkpoint.json").read_text()) == {"step": 8}


OOM = "torch.cuda.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.00 GiB"
GPUS = (GpuOffer(uuid="GPU-a", memory_mb=80_000), GpuOffer(uuid="GPU-b", memory_mb=24_000))


@pytest.mark.parametrize(
    ("error", "stderr", "gpus", "cause", "memory"),
    [
        pytest.param(f"exit code 1: {OOM}", "", ["GPU-a", "GPU-b"], "cuda_oom", 24_000, id="in the last lines"),
        pytest.param("exit code 1: x", f"{OOM}\n" + "x\n" * 99, ["GPU-a"], "cuda_oom", 80_000, id="further back"),
        pytest.param("exit code 1: x", "segfault", ["GPU-b"], "exit", 24_000, id="another failure"),
        pytest.param("exit code 1: x", f"{OOM}\n" + "x\n" * 20_000, ["GPU-a"], "exit", 80_000, id="long ago"),
        pytest.param("exit code 1: x", OOM, [], "exit", 0, id="no GPU was given"),
    ],
)
async def test_gpu_out_of_memory_failure_is_recognised(
    tmp_path: Path, error: str, stderr: str, gpus: list[str], cause: str, memory: int
) -> None:
    place = Allocations("n1", Offer(node="n1", gpus=GPUS), tmp_path, 64)
    job = place.add({"id": "j", "attempt": 1, "gpus": gpus})
    job.folder.mkdir()
    (job.folder / "stderr").write_text(stderr)
    report = AttemptReport(job="j", attempt=1, state="exited", started_ms=5, exit_code=1, reason="exit", error=error)
    item = result_of(place, report, job)
    assert (item.cause, item.gpu_memory_mb, item.ok) == (cause, memory, False)


def test_preempted_attempt_is_not_classified_as_out_of_memory(tmp_path: Path) -> None:
    place = Allocations("n1", Offer(node="n1", gpus=GPUS), tmp_path, 64)
    job = place.add({"id": "j", "attempt": 1, "gpus": ["GPU-b"]})
    report = AttemptReport(job="j", attempt=1, state="exited", started_ms=5, signal=15, reason="preempted", error=OOM)
    assert result_of(place, report, job).cause == "preempted"


def test_progress_file_that_stays_unreadable_is_reported(tmp_path: Path) -> None:
    """It may be half-written at the first read, so it is reported only if it is unchanged at the second."""
    place = Allocations("n1", Offer(node="n1"), tmp_path, 64)
    job = place.add({"id": "j", "attempt": 1})
    job.folder.mkdir()
    path = job.folder / "progress.json"

    def look(mtime_ms: int) -> bytes | None:
        sample = ActivitySample(
            job="j", attempt=1, cpu_seconds=0, rss_mb=0, stdout_bytes=0, stderr_bytes=0, progress_mtime_ms=mtime_ms
        )
        return changed_progress([job], {job.key: sample}).get(job.key)

    path.write_text('"' + "x" * (64 << 10) + '"')
    assert look(5) is None
    assert look(5) == b'{"error": "progress.json is larger than 65536 bytes"}'
    assert look(5) is None, "it is reported once"
    path.write_text("{half")
    assert look(6) is None
    path.write_text('{"step": 1}')
    assert look(7) == b'{"step":1}'
    job.heartbeat.checkpoint_problem = "it is too large"
    assert look(7) == b'{"step":1,"checkpoint_error":"it is too large"}'
    assert look(7) is None
    job.heartbeat.checkpoint_problem = ""
    assert look(7) == b'{"step":1}'


async def test_leaving_node_stops_its_jobs_in_time_without_a_leader(worker: Worker) -> None:
    """The machine is reclaimed regardless, and the grace period lets a job save its work."""
    await worker.holds("a")
    worker.dispatcher.has_no_leader = True
    leaving = asyncio.create_task(worker.loop.leave(10))  # less than the grace of 30 s
    await worker.until(lambda: worker.runner.stopped == [("a", 1)])
    assert worker.runner.last_grace_seconds <= 7, "time remains to copy the last snapshot"
    assert not leaving.done()
    leaving.cancel()
    await asyncio.gather(leaving, return_exceptions=True)


async def test_leaving_node_stops_all_its_jobs_together(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine each stop takes a second, which would use up the notice of the last job."""
    stopping = []

    async def slow_stop(job: str, attempt: int, **_: Any) -> None:
        stopping.append(job)
        await asyncio.Event().wait()

    await worker.holds("a")
    await worker.holds("b")
    monkeypatch.setattr(worker.runner, "stop", slow_stop)
    leaving = asyncio.create_task(worker.loop.leave(10))
    await worker.until(lambda: stopping == ["a", "b"])
    await cancel_all([leaving])


async def test_leaving_node_saves_files_while_a_result_waits_for_the_leader(worker: Worker, monkeypatch) -> None:
    saving, sending = [], asyncio.Event()

    async def slow_finish(items: Any) -> None:
        sending.set()
        await asyncio.Event().wait()

    for job in ("short", "training"):
        await worker.holds(job)
    worker.loop.allocations.jobs["training", 1].folder.mkdir(parents=True, exist_ok=True)
    monkeypatch.setattr(worker.dispatcher, "finish", slow_finish)
    monkeypatch.setattr(worker.loop.files, "has_left", lambda job, report: job.id == "training")
    monkeypatch.setattr(worker.loop._finisher, "store", lambda job, *_: saving.append(job.id))
    leaving = asyncio.create_task(worker.loop.leave(10))
    worker.runner.report(AttemptReport("short", 1, "exited", reason="drained"))
    await worker.until(sending.is_set)
    worker.runner.report(AttemptReport("training", 1, "exited", reason="drained"))
    await worker.until(lambda: saving == ["training"])
    await cancel_all([leaving])


async def test_member_of_a_gang_reads_its_gpus_when_the_leader_ends_its_claim(worker: Worker) -> None:
    read = asyncio.Event()

    async def read_again() -> None:
        read.set()

    await worker.holds("a")
    worker.loop.allocations.jobs["a", 1] = SimpleNamespace(gpus=("G1",), nodes=2, ended=False)
    worker.loop.gpu_faults.sampler = SimpleNamespace(read_again=read_again)
    worker.loop._capacity.report = worker.loop.allocations.gang_ports = set
    worker.dispatcher.claims.put_nowait(([], []))
    await worker.until(read.is_set)


async def test_job_that_arrives_when_the_notice_is_running_out_is_returned_unstarted(worker: Worker) -> None:
    await worker.until(lambda: worker.dispatcher.first_beats)
    await worker.loop.leave(0)
    worker.dispatcher.give("late")
    await worker.until(lambda: worker.dispatcher.finished or worker.runner.started)
    assert [(item.id, item.cause, item.started_ms) for item in worker.dispatcher.finished] == [("late", "drained", 0)]


async def test_jobs_are_stopped_immediately_if_the_length_of_the_notice_is_unknown(worker: Worker) -> None:
    await worker.until(lambda: worker.dispatcher.first_beats)
    await worker.loop.leave(1_000, stops_jobs_now=True)
    assert worker.dispatcher.leaves == [0]


async def test_late_leader_is_sent_the_remaining_time(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    worker.dispatcher.has_no_leader = True
    leaving = asyncio.create_task(worker.loop.leave(100))
    await worker.until(lambda: worker.dispatcher.leaves)
    clock = time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: clock() + 60)
    worker.dispatcher.has_no_leader = False
    await worker.until(leaving.done)
    assert worker.dispatcher.leaves[0] > 90
    assert 30 < worker.dispatcher.leaves[-1] < 40


async def test_node_keeps_leaving_after_its_runner_reconnects(worker: Worker) -> None:
    await worker.holds("a")
    leaving = asyncio.create_task(worker.loop.leave(1_000))
    await worker.until(lambda: len(worker.dispatcher.leaves) == 1)
    worker.runner.lose()
    await worker.until(lambda: len(worker.dispatcher.leaves) == 2)
    leaving.cancel()
    await asyncio.gather(leaving, return_exceptions=True)


async def test_hook_runs_with_the_worker_and_sees_each_attempt_start(tmp_path: Path) -> None:
    seen: list[str] = []

    class Hook(AttemptHook):
        def watch(self, job: Any) -> None:
            seen.append(job.id)

        async def run(self) -> None:
            seen.append("run")

    worker = Worker(tmp_path)
    worker.loop.hooks.attempts.append(Hook())
    turn = asyncio.create_task(worker.loop.turn())
    try:
        await worker.holds("a")
        assert seen == ["run"]
        worker.loop.on_report([AttemptReport(job="a", attempt=1, state="running", started_ms=n) for n in (1, 1)])
        assert seen == ["run", "a"]
    finally:
        await cancel_all([turn])


@pytest.mark.parametrize(
    ("is_far", "ran_ms", "code", "released"),
    [(True, 60_000, 0, ["a"]), (False, 60_000, 0, []), (True, 1, 0, []), (True, 60_000, 1, [])],
    ids=["far", "near", "nothing to copy", "may be retried"],
)
async def test_far_worker_gives_up_resources_in_its_first_report_after_the_exit(
    worker: Worker, is_far: bool, ran_ms: int, code: int, released: list[str]
) -> None:
    worker.is_far = is_far
    await worker.holds("a")
    worker.runner.report(ended("a", code)._replace(ended_ms=5 + ran_ms))
    assert [exit.job for exit in worker.dispatcher.room.exits if not exit.holds_resources] == released


@pytest.mark.parametrize("is_recurring", [False, True])
async def test_job_that_may_trigger_another_keeps_its_slot_until_the_leader_has_its_result(
    worker: Worker, is_recurring: bool
) -> None:
    await worker.holds("a")
    allocations = worker.loop.allocations
    allocations.jobs["a", 1].spec.recurring = is_recurring
    worker.runner.report(ended("a"))
    worker.loop.report_features()
    assert worker.dispatcher.room.max_jobs == allocations.max_jobs - is_recurring
    await worker.until(lambda: worker.dispatcher.room.max_jobs == allocations.max_jobs)
