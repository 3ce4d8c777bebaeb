"""Every call of the operators' Python API, from outside a node's process and from inside it."""

from __future__ import annotations

import asyncio
import importlib
import json
import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from config.settings import build
from coordination import live
from coordination.alerts import clear_alert, emit_alert
from coordination.daemon_manager import get_daemon_manager
from coordination.daemon_types import DaemonType
from coordination.errors import InvalidInput, NodeUnreachable, Refused
from coordination.http.target import Target, with_own_token
from coordination.unified_queue_populator import get_queue_populator
from coordination.work_queue import get_work_queue
from p2p.features.on_node import FEATURES
from p2p.loops.base import LoopHandle
from p2p.loops.job_loops import JobReaperConfig, JobReaperLoop, WorkerPullLoop
from p2p.node import Node
from tests.runbook.pages import PREAMBLE
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.support.sources import documents

QUICK = {
    "queue": {"heartbeat_seconds": 0.1},
    "reaper": {"interval_seconds": 600},
    "health": {"interval_seconds": 0.2},
}
NOWHERE = {"labels": {"zone": "moon"}}
IMPORTS = [
    ("app.coordination.work_queue", "coordination.work_queue"),
    ("app.coordination.unified_queue_populator", "coordination.unified_queue_populator"),
    ("app.coordination.daemon_manager", "coordination.daemon_manager"),
    ("app.coordination.daemon_types", "coordination.daemon_types"),
    ("app.coordination.alerts", "coordination.alerts"),
    ("scripts.p2p.loops.job_loops", "p2p.loops.job_loops"),
]


@pytest.fixture
def box(start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch) -> NodeProcess:
    """A node in another process with its populator off. P2P_URL points to it."""
    node = start_node("--no-populate", "--jobs-file", str(ROOT / "config/jobs.yaml"), **QUICK)
    monkeypatch.setenv("P2P_URL", node.url)
    return node


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with NodeProcess(tmp_path_factory.mktemp("api"), ["--no-populate"], QUICK) as node:
        yield node


@pytest.fixture
def used(shared_node: NodeProcess, monkeypatch: pytest.MonkeyPatch) -> NodeProcess:
    """A shared node, for tests that tolerate state left by earlier ones."""
    monkeypatch.setenv("P2P_URL", shared_node.url)
    get_work_queue().clear_all(include_running=True)
    return shared_node


@pytest.mark.parametrize(("historical", "canonical"), IMPORTS, ids=[real for _, real in IMPORTS])
def test_both_import_paths_give_the_same_module(historical: str, canonical: str) -> None:
    assert importlib.import_module(historical) is importlib.import_module(canonical)


# -- outside a node, in a running event loop ---------------------------------------------------------------------------


async def test_queue_results_support_attribute_and_key_access(box: NodeProcess) -> None:
    q = get_work_queue()
    stats = q.get_stats()
    for name in ("pending", "in_progress", "completed_hour", "failed_hour", "oldest_item_age_seconds"):
        assert stats[name] == getattr(stats, name) == 0
    assert (q.get_pending_count(), q.get_in_progress_count()) == (0, 0)
    job = q.add_job(command=["sleep", "600"], grace_seconds=0)
    box.wait_for(job, "running")
    assert q.get_in_progress_count() == 1
    assert q.get_job(job).state == q.get_job(job)["state"] == "running"
    (worker,) = q.get_active_workers()
    assert worker.node == worker["node"] == "n1"
    assert abs(worker.last_heartbeat - time.time()) < 60
    assert worker.assigned == 1
    released = q.release_job(job, reason="stuck_timeout")
    assert released.id == job
    record = box.wait_for(job, "running")
    assert (record["attempt"], record["failed_attempts"]) == (2, 0)
    assert q.cancel_job(job).state == "cancelled"


async def test_results_may_be_awaited_or_not(box: NodeProcess) -> None:
    q, pop, daemons = get_work_queue(), get_queue_populator(), get_daemon_manager()
    waiting = q.add_job(command=["true"], requires=NOWHERE)
    assert (await q.get_stats()).pending == q.get_stats()["pending"] == 1
    assert (await q.health_check()).is_healthy is q.health_check()["is_healthy"] is True
    assert await q.clear_all() == 1
    assert q.clear_all() == 0
    assert (await q.get_job(waiting)).state == "cancelled"
    assert await q.purge_failed_jobs(max_age_hours=24) == q.purge_failed_jobs(max_age_hours=24) == 0
    assert await q.clear_inactive_workers(threshold_seconds=300) == q.clear_inactive_workers() == 0
    assert await q.release_stuck_jobs() == q.release_stuck_jobs() == 0
    assert await pop.populate_all_queues(force=True) == 12
    assert pop.populate_all_queues(force=True) >= 0
    assert (await daemons.restart_daemon(DaemonType.QUEUE_POPULATOR)).state == "running"
    assert daemons.restart_daemon("queue_populator")["state"] == "running"
    assert (await emit_alert("drill", "a drill", who="me")).raised is True
    assert emit_alert("drill", "a drill")["raised"] is False
    assert (await clear_alert("drill")).cleared is True
    assert q.clear_all(include_running=True) >= 0


def test_failures_come_newest_first_with_their_error(used: NodeProcess) -> None:
    q = get_work_queue()
    jobs = [q.add_job(command=["sh", "-c", f"echo {n} >&2; exit 1"], max_attempts=1) for n in ("first", "second")]
    for job in jobs:
        used.wait_for(job, "failed")
        time.sleep(0.01)
    failures = q.get_recent_failures(limit=20)
    assert {failure.id for failure in failures} == set(jobs)
    assert [failure.failed_at for failure in failures] == sorted((f.failed_at for f in failures), reverse=True)
    assert len(q.get_recent_failures(limit=1)) == 1
    assert "second" in next(failure["error"] for failure in failures if failure.id == jobs[1])
    assert {(failure.kind, failure.worker) for failure in failures} == {("command", "n1")}
    assert q.purge_failed_jobs(max_age_hours=0) == 2
    assert q.get_recent_failures() == []
    with pytest.raises(Refused):
        q.get_job(jobs[0])


def test_health_has_a_verdict_a_message_and_every_metric(used: NodeProcess) -> None:
    health = get_work_queue().health_check()
    assert (health.is_healthy, health.message) == (True, "healthy")
    assert {"queue_depth", "stuck_jobs", "failure_rate", "time_since_completion"} <= set(health.details)
    with pytest.raises(AttributeError, match="no field 'nonsense'; the fields are: details, is_healthy, message"):
        _ = health.nonsense


def test_health_names_pending_work_that_does_not_complete(
    start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = start_node("--no-worker", "--no-populate", health={"idle_seconds": 0.01})
    monkeypatch.setenv("P2P_URL", node.url)
    q = get_work_queue()
    q.add_job(command=["true"])
    wait_until(lambda: not q.health_check().is_healthy)
    health = q.health_check()
    assert health.message.startswith("work is pending and nothing completed")
    assert health.details["queue_depth"] == 1
    q.clear_all()
    assert q.health_check().message == "healthy"


def test_variable_of_the_node_sets_the_timeout_of_a_kind(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path, ["--no-worker", "--no-populate", "--jobs-file", str(ROOT / "config/jobs.yaml")])
    node.environment = {"RINGRIFT_SELFPLAY_TIMEOUT": "5400"}
    with node:
        assert node.job(node.submit(kind="selfplay", command=["true"]))["timeout_seconds"] == 5400


def test_clear_all_keeps_running_jobs_by_default(used: NodeProcess) -> None:
    q = get_work_queue()
    running = q.add_job(command=["sleep", "600"], grace_seconds=0)
    used.wait_for(running, "running")
    waiting = [q.add_job(command=["true"], requires=NOWHERE), q.add_job(command=["true"], not_before=time.time() + 999)]
    assert q.clear_all() == 2
    assert q.get_job(running).state == "running"
    assert {q.get_job(job).state for job in waiting} == {"cancelled"}
    assert q.clear_all(include_running=True) == 1
    assert q.get_job(running).state == "cancelled"


def test_populator_health_reports_its_last_run_and_a_stopped_daemon(
    start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = start_node("--jobs-file", str(ROOT / "config/jobs.yaml"), "--no-worker", **QUICK)
    monkeypatch.setenv("P2P_URL", node.url)
    pop = get_queue_populator()
    wait_until(lambda: pop.health_check().details["last_populate_time"])
    health = pop.health_check()
    assert health.is_healthy
    assert health.details["items_added_hour"] == 12 and health.details["kinds"]
    assert abs(health.details["last_populate_time"] - time.time()) < 60
    get_daemon_manager().stop_daemon(DaemonType.QUEUE_POPULATOR)
    health = pop.health_check()
    assert not health.is_healthy
    assert "its daemon is not running (stopped)" in health.message
    assert get_daemon_manager().start_daemon(DaemonType.QUEUE_POPULATOR).state == "running"
    assert pop.health_check().is_healthy


def test_loop_handles_return_current_state(box: NodeProcess) -> None:
    reaper, worker = JobReaperLoop.get_instance(), WorkerPullLoop.get_instance()
    assert isinstance(reaper, LoopHandle)
    wait_until(lambda: reaper.is_running)
    assert reaper.last_run_time is not None
    assert abs(reaper.last_run_time - time.time()) < 60
    assert reaper.stats.get("jobs_reaped", 0) == 0
    box.wait_for(get_work_queue().add_job(command=["true"]), "completed")
    assert (worker.stats.get("jobs_pulled", 0), worker.stats.get("pull_failures", 0)) == (1, 0)
    assert worker.is_running
    get_daemon_manager().stop_daemon("worker_pull")
    assert not worker.is_running


def test_the_reapers_defaults_are_the_documented_ones() -> None:
    assert JobReaperConfig() == JobReaperConfig(
        stale_job_threshold_seconds=1800, stuck_job_threshold_seconds=3600, max_jobs_to_reap_per_cycle=10
    )


def test_alert_is_raised_once_while_active_and_again_after_clearing(used: NodeProcess) -> None:
    for _ in range(2):
        assert emit_alert("drill", "this is a drill", severity="critical", depth=7).raised
        assert not emit_alert("drill", "this is a drill").raised
        standing = {alert.alert: alert.severity for alert in get_work_queue().get_stats().alerts}
        assert standing["drill"] == "critical"
        assert clear_alert("drill").cleared
        assert not clear_alert("drill").cleared
    assert "drill" not in {alert.alert for alert in get_work_queue().get_stats().alerts}
    log = used.logs / "coordination.log"
    wait_until(lambda: log.read_text().count("ALERT_CLEARED alert=drill") == 2)
    assert log.read_text().count("ALERT_RAISED alert=drill") == 2


@pytest.mark.parametrize(
    ("call", "error", "sentence"),
    [
        (lambda: get_work_queue().get_job("none"), Refused, "no job"),
        (lambda: get_work_queue().release_job("none"), Refused, "none"),
        (lambda: get_work_queue().add_job(kind="selfpaly"), InvalidInput, "did you mean 'selfplay'"),
        (lambda: get_work_queue().get_stuck_jobs(threshold_seconds=-1), InvalidInput, "threshold_seconds"),
        (lambda: get_daemon_manager().restart_daemon("reaper"), Refused, "there are: .*job_reaper"),
        (lambda: emit_alert("drill", severity="panic"), InvalidInput, "info, warning, critical"),
    ],
    ids=["unknown-job", "release-unknown", "unknown-kind", "negative", "unknown-daemon", "unknown-severity"],
)
def test_invalid_call_raises_a_descriptive_error(
    used: NodeProcess, call: Callable[[], Any], error: type[Exception], sentence: str
) -> None:
    with pytest.raises(error, match=sentence):
        call()


@pytest.mark.parametrize(
    "call",
    [
        lambda: get_work_queue().get_stats(),
        lambda: get_queue_populator().populate_all_queues(force=True),
        lambda: get_daemon_manager().restart_daemon(DaemonType.JOB_REAPER),
        lambda: JobReaperLoop.get_instance().is_running,
        lambda: emit_alert("drill"),
    ],
    ids=["queue", "populator", "daemons", "loop", "alert"],
)
def test_unreachable_node_error_names_the_url_and_how_to_start_a_node(
    call: Callable[[], Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"http://127.0.0.1:{free_port()}"
    monkeypatch.setenv("P2P_URL", url)
    with pytest.raises(NodeUnreachable, match=r"python scripts/p2p_orchestrator\.py .*P2P_URL") as caught:
        call()
    assert url in str(caught.value)


# -- stuck jobs --------------------------------------------------------------------------------------------------------


def test_vanished_workers_job_is_stuck_because_its_lease_expired(
    start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = QUICK | {"queue": {"lease_seconds": 1.1}}
    node = start_node("--no-worker", "--no-populate", **settings)
    monkeypatch.setenv("P2P_URL", node.url)
    q = get_work_queue()
    job = q.add_job(command=["true"])
    room = {"worker": "ghost", "resources": {"cpus": 1}}
    status, told = node.request("POST", "/worker/claim", room)
    assert (status, [claimed["id"] for claimed in told["jobs"]]) == (200, [job])
    (found,) = wait_until(lambda: q.get_stuck_jobs(threshold_seconds=0))
    assert found.reason.startswith("lease lapsed: worker ghost silent")
    assert found.worker == "ghost" and found.claimed_at > 0 and found.seconds_in_progress > 0
    assert q.get_stuck_jobs() == [], "not in progress for the threshold yet"
    assert q.release_stuck_jobs(threshold_seconds=0) == 1
    assert q.get_job(job).state == "pending"
    assert node.request("POST", "/worker/complete", {"id": job, "attempt": 1, "worker": "ghost"})[0] == 409


def test_a_job_past_its_own_timeout_is_stuck(
    start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = start_node("--no-worker", "--no-populate", **QUICK)
    monkeypatch.setenv("P2P_URL", node.url)
    q = get_work_queue()
    job = q.add_job(command=["true"], timeout_seconds=0.2, grace_seconds=0)
    node.request("POST", "/worker/claim", {"worker": "careless", "resources": {"cpus": 1}})

    def beat() -> list[Any]:
        node.request("POST", "/worker/heartbeat", {"worker": "careless", "jobs": [{"id": job, "attempt": 1}]})
        return q.get_stuck_jobs(threshold_seconds=0.1)

    (found,) = wait_until(beat)
    assert found.reason.startswith("its time limit of 0.2 s passed")
    assert found.cause == "timeout"


def test_worker_keeps_its_jobs_before_its_first_heartbeat_after_a_restart(
    start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = start_node("--no-worker", "--no-populate", **QUICK)
    monkeypatch.setenv("P2P_URL", node.url)
    q = get_work_queue()
    job = q.add_job(command=["true"])
    node.request("POST", "/worker/claim", {"worker": "elsewhere", "resources": {"cpus": 1}})
    assert q.get_job(job).state == "claimed"
    node.kill(signal.SIGTERM)
    node.start()
    assert q.clear_inactive_workers(threshold_seconds=300) == 0
    assert q.get_job(job).state == "claimed"
    assert q.clear_inactive_workers(threshold_seconds=0) == 1
    assert q.get_job(job).state == "pending"


# -- inside a node ----------------------------------------------------------------------------------------------------


@pytest.fixture
async def inside(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    """A node in this process and event loop, on a free port."""
    monkeypatch.setenv("P2P_URL", "http://127.0.0.1:1")  # any HTTP request fails immediately
    settings = build(
        {
            "node_id": "inside",
            "host": "127.0.0.1",
            "port": 0,
            "data_dir": tmp_path / "data",
            "log_dir": tmp_path / "logs",
            "jobs_file": ROOT / "config/jobs.yaml",
            "worker": False,
            "populator": {"enabled": False},
        }
    )
    node = Node(settings, FEATURES)
    try:
        await node.start()
        yield node
    finally:
        await node.stop()
    assert not live.is_live()


async def test_api_works_from_the_nodes_own_event_loop(inside: Node) -> None:
    """Each call blocks the node's event loop, so it must not wait for that loop."""
    q = get_work_queue()
    assert q.get_stats().pending == 0
    job = q.add_job(command=["true"])
    assert q.get_pending_count() == 1
    assert q.get_job(job).state == "pending"
    assert await q.get_job(job) == q.get_job(job)
    assert q.get_stuck_jobs(threshold_seconds=0) == q.get_recent_failures() == q.get_active_workers() == []
    assert q.health_check().is_healthy
    assert get_queue_populator().populate_all_queues(force=True) == 12
    assert await get_queue_populator().populate_all_queues(force=True) == 0
    assert get_queue_populator().health_check().details["items_added_hour"] == 12
    assert q.clear_all() == 13
    assert q.purge_failed_jobs() == q.clear_inactive_workers() == q.release_stuck_jobs() == 0
    assert emit_alert("drill").raised
    assert clear_alert("drill").cleared
    assert q.retry_job(job).state == "pending"
    assert q.cancel_job(job)["state"] == "cancelled"
    with pytest.raises(Refused):
        q.get_job("none")


async def test_daemon_can_be_restarted_from_the_nodes_own_event_loop(inside: Node) -> None:
    reaper = JobReaperLoop.get_instance()
    assert reaper is inside.loops["JobReaperLoop"]
    assert isinstance(reaper, JobReaperLoop)
    while not reaper.runs:
        await asyncio.sleep(0.01)
    before = inside.supervisor.daemons[DaemonType.JOB_REAPER].task
    assert get_daemon_manager().restart_daemon(DaemonType.JOB_REAPER).daemon == "job_reaper"
    await get_daemon_manager().restart_daemon("job_reaper")

    def state() -> Any:
        return get_daemon_manager().status()["job_reaper"]

    async with asyncio.timeout(HUNG):
        while state().restarts < 2 or not reaper.is_running:
            await asyncio.sleep(0.01)
    assert state().state == "running"
    assert inside.supervisor.daemons[DaemonType.JOB_REAPER].task is not before
    get_daemon_manager().stop_daemon("job_reaper")
    async with asyncio.timeout(HUNG):
        while reaper.is_running:
            await asyncio.sleep(0.01)


async def test_api_works_from_other_threads_inside_a_node(inside: Node) -> None:
    q = get_work_queue()
    ids = await asyncio.gather(*(asyncio.to_thread(q.add_job, command=["true"]) for _ in range(8)))
    assert len(set(ids)) == 8
    assert await asyncio.to_thread(q.get_pending_count) == 8
    assert os.environ["P2P_URL"] == "http://127.0.0.1:1"


def test_calls_use_the_token_that_the_settings_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """So does the runbooks' shell, although another file is called config/token."""
    (tmp_path / "config").mkdir()
    for name in ("secret", "token"):
        (tmp_path / "config" / name).write_text(f"a-made-up-{name}-only-for-the-tests")
        (tmp_path / "config" / name).chmod(0o600)
    node = NodeProcess(tmp_path, ["--no-populate", "--no-worker", "--host", "127.0.0.1"])
    node.settings = {"auth_token_file": "config/secret", "port": node.port}
    node.token = "a-made-up-secret-only-for-the-tests"
    (tmp_path / "config/cluster.yaml").write_text(json.dumps(node.settings))
    (tmp_path / ".venv").symlink_to(sys.prefix)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("P2P_URL", node.url)
    with node:
        get_work_queue().add_job(command=["true"])
        assert get_work_queue().get_pending_count() == 1
        cancel = 'node_curl -H "Content-Type: application/json" -d {} "$P2P_URL/work_queue/clear"'
        documents.run(f"{PREAMBLE}{cancel}", tmp_path, P2P_URL=node.url)
        assert get_work_queue().get_pending_count() == 0
    assert with_own_token(Target.of(f"127.0.0.1:{free_port()}")).token is None
