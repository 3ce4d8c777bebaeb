"""The scenes of WORK_QUEUE_STALLS.md.

A scene is a generator that sets up the situation of a section, yields once per block, and checks the outcome that it
is sent (see `pages.Steps`). The exit status has already been checked.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.runbook.deployment import NODE_ID, TOKEN, Deployment
from tests.runbook.pages import Page, Steps
from tests.support.nodes import ROOT, wait_until
from tests.support.processes import words_of

Scene = Callable[[Deployment], Steps]

PAGE = Page(ROOT / "docs/runbooks/WORK_QUEUE_STALLS.md")
HOUR, DAY = 3_600, 86_400
SILENT = ("sleep", "600")
ACTIVE = ("bash", "-c", "exec 3<> <(:); while :; do echo alive; read -t 0.05 -u 3; done")  # starts no processes
ENDPOINTS = {
    "GET": (
        *("/work_queue_status", "/daemons", "/status", "/work_assignment_status", "/jobs/{id}", "/populator"),
        *("/work_queue/stuck", "/work_queue/failures"),
    ),
    "POST": (
        *("/jobs/{id}/release", "/jobs/{id}/retry", "/work_queue/release_stuck", "/work_queue/clear_inactive_workers"),
        *("/work_queue/purge_failed", "/work_queue/clear", "/work_queue/retry_failed", "/populator/populate"),
        *("/daemons/{type}/restart", "/daemons/{type}/stop", "/daemons/{type}/start"),
        *("/alerts", "/alerts/clear", "/admin/shutdown"),
    ),
}
SCENES: dict[str, Scene] = {}
SETTINGS: dict[str, dict[str, Any]] = {}


def scene(section: str, **settings: Any) -> Callable[[Scene], Scene]:
    """Registers the scene of a section; `settings` are merged into the node's cluster.yaml."""

    def register(function: Scene) -> Scene:
        assert section not in SCENES, section
        SCENES[section], SETTINGS[section] = function, settings
        return function

    return register


# -- faults ------------------------------------------------------------------------------------------------------------


def run_jobs(d: Deployment, n: int, *command: str, **fields: Any) -> list[str]:
    jobs = [d.submit(*command, **fields) for _ in range(n)]
    for job in jobs:
        d.wait_for(job, "running")
    return jobs


@contextmanager
def leap(d: Deployment, *, watchers: tuple[str, ...] = ("health_monitor",)) -> Iterator[None]:
    """Advance the clock. The `watchers` are stopped during the body, because all heartbeats look overdue at first."""
    for name in watchers:
        d.order(f"/daemons/{name}/stop")
    d.pass_time()
    yield
    for name in watchers:
        d.order(f"/daemons/{name}/start")


def stick(d: Deployment, n: int = 2) -> list[str]:
    """Start the node, and return `n` jobs that have been inactive for two hours, beside an active one."""
    d.start(ago=2 * HOUR)
    healthy = run_jobs(d, 1, *ACTIVE, requires={"cpus": 0.1})
    jobs = run_jobs(d, n, *SILENT, requires={"cpus": 0.1})
    wait_until(
        lambda: all(d.job(job).get("last_sign_of_life_seconds", 0) > 0.2 for job in jobs)
    )  # starting counts as activity

    def told() -> bool:
        reasons = {job["id"]: job["reason"] for job in d.ask("/work_queue/stuck?threshold_seconds=3600")["jobs"]}
        return set(reasons) == set(jobs) and all("no output" in why for why in reasons.values())

    with leap(d):
        wait_until(told)
    assert d.job(healthy[0])["state"] == "running"
    return jobs


def fail(d: Deployment, n: int, error: str = "CUDA error: out of memory") -> list[str]:
    jobs = [d.submit("sh", "-c", f'echo "{error}" >&2; exit 1', max_attempts=1) for _ in range(n)]
    for job in jobs:
        d.wait_for(job, "failed")
    return jobs


def vanish(d: Deployment, worker: str, n: int = 1) -> list[str]:
    """Simulate a remote worker that claims `n` jobs and then disappears."""
    jobs = [d.submit(*SILENT, requires={"cpus": 1, "labels": {"zone": worker}}) for _ in range(n)]
    room = {"cpus": 64, "memory_mb": 64_000, "disk_mb": 64_000, "labels": {"zone": worker}}
    claimed: set[str] = set()

    def all_claimed() -> bool:
        told = d.order("/worker/claim", worker=worker, resources=room, max_jobs=n, wait_seconds=0)
        claimed.update(job["id"] for job in told["jobs"])
        return claimed == set(jobs)

    wait_until(all_claimed)
    return jobs


def unsuitable(d: Deployment, n: int) -> list[str]:
    """Submit jobs that fit on no node."""
    return [d.submit(*SILENT, requires={"labels": {"zone": "moon"}}) for _ in range(n)]


def assert_released(d: Deployment, jobs: list[str], reason: str) -> None:
    """Assert that the jobs were requeued without a failure and claimed again, and that the old attempts are fenced."""
    for job in jobs:
        steps = d.wait_for(job, "running", "pending")["history"]
        back = [step for step in steps if step["state"] == "pending"][-1]
        assert back["reason"] == f"released: {reason}", steps
        record = d.wait_for(job, "running")
        assert (record["attempt"], record["failed_attempts"]) == (2, 0)
        late = {"id": job, "attempt": 1, "worker": NODE_ID, "result": 1}
        assert d.request("POST", "/worker/complete", late)[0] == 409


def loops(d: Deployment) -> dict[str, Any]:
    found: dict[str, Any] = d.ask("/status")["loops"]
    return found


class Restart:
    """Records the state before a restart, for `check` to compare afterwards."""

    def __init__(self, d: Deployment) -> None:
        self.d = d
        self.pid_file = d.home / "pid"
        self.job = run_jobs(d, 1, "sh", "-c", f'echo $$ > "{self.pid_file}"; exec sleep 600')[0]
        self.pid = int(wait_until(lambda: self.pid_file.exists() and self.pid_file.read_text().strip()))
        self.node = d.node_pid

    def check(self) -> None:
        """Assert that a new node process has adopted the same job process, still in its first attempt."""
        assert self.d.ready()
        assert self.d.node_pid != self.node
        wait_until(lambda: words_of(self.node) == b"")  # it releases the port and the lock before it exits
        assert b"sleep" in Path(f"/proc/{self.pid}/cmdline").read_bytes()
        assert int(self.pid_file.read_text()) == self.pid

        def taken_up() -> bool:
            record = self.d.job(self.job)
            assert (record["state"], record["attempt"]) == ("running", 1), record
            running = self.d.ask("/status")["peers"][NODE_ID]["running_jobs"]
            return bool(running) and record.get("last_sign_of_life_seconds") is not None

        wait_until(taken_up)
        self.node = self.d.node_pid


# -- detection ---------------------------------------------------------------------------------------------------------


@scene("From the shell")
def from_the_shell(d: Deployment) -> Steps:
    stick(d, 11)
    unsuitable(d, 3)
    wait_until(lambda: "stuck_jobs" in {alert["alert"] for alert in d.queue()["alerts"]})
    done = yield
    assert "3 pending" in done.output and "11 stalled" in done.output and "stuck_jobs" in done.output
    assert "11 jobs are inactive, more than 10: p2pctl jobs stuck" in done.output
    assert re.search(rf"^{NODE_ID} +12 ", done.output, re.MULTILINE)
    assert re.search(r"^job_reaper +running ", done.output, re.MULTILINE)


@scene("From the logs", reaper={"stuck_job_threshold_seconds": HOUR})
def from_the_logs(d: Deployment) -> Steps:
    stuck = stick(d)
    fail(d, 3)
    timed_out = d.submit(*SILENT, timeout_seconds=0.2, max_attempts=1, requires={"cpus": 0.1})
    d.wait_for(timed_out, "failed")
    events = d.project / "logs/coordination.log"
    wait_until(lambda: all(word in events.read_text() for word in ("WORK_STALLED", "WORK_TIMEOUT")))
    wait_until(lambda: "WORK_TIMEOUT" in (d.project / "logs/work_queue.log").read_text())
    done = yield
    assert done.output.count("WORK_STALLED") == len(stuck)
    assert f"job={timed_out}" in done.output
    done = yield
    *errors, number = done.output.splitlines()
    assert errors[0].split()[0] == "3", "the commonest error comes first"
    assert "CUDA error: out of memory" in errors[0]
    assert int(number) >= len(stuck) + 1
    ordinary = [line for line in (d.project / "logs/work_queue.log").read_text().splitlines() if "CUDA" in line]
    assert not any(word in line.lower() for line in ordinary for word in ("stall", "stuck", "timeout"))


# -- the five patterns ------------------------------------------------------------------------------------------------


@scene("Pattern 1: no worker claims", queue={"lease_seconds": 1.5})
def no_worker_claims(d: Deployment) -> Steps:
    d.start()
    wait_until(lambda: d.queue()["active_workers"] == 1)
    impossible = unsuitable(d, 1)[0]
    wait_until(lambda: "fits on no node, even when idle" in d.job(impossible)["why_pending"])
    d.order("/daemons/worker_pull/stop")
    jobs = [d.submit("true") for _ in range(2)]
    wait_until(lambda: d.queue()["active_workers"] == 0)
    done = yield
    assert all(re.search(rf"^{job} .* silent", done.output, re.MULTILINE) for job in jobs), done.output
    assert re.search(r"^worker_pull +stopped ", done.output, re.MULTILINE)
    yield
    for job in jobs:
        d.wait_for(job, "completed")
    assert "fits on no node" in d.job(impossible)["why_pending"]


@scene("Pattern 2: jobs stuck in progress", reaper={"stuck_job_threshold_seconds": HOUR})
def stuck_in_progress(d: Deployment) -> Steps:
    jobs = stick(d)
    assert d.queue()["stalled"] == len(jobs), d.ask("/work_queue/stuck")
    wait_until(lambda: (d.project / "logs/coordination.log").read_text().count("WORK_STALLED") == len(jobs))
    done = yield
    assert all(job in done.output for job in jobs)
    assert done.output.count("no output, progress, CPU or GPU use for") == len(jobs)
    d.environment["JOB"] = jobs[0]
    yield
    assert_released(d, jobs[:1], "stuck_timeout")
    assert d.job(jobs[1])["attempt"] == 1
    assert d.queue()["stalled"] == 1


@scene("Pattern 3: every job fails")
def every_job_fails(d: Deployment) -> Steps:
    d.start()
    cause = d.home / "cause"
    jobs = [
        d.submit("sh", "-c", f'test -e "{cause}" || {{ echo "no space left" >&2; exit 1; }}', max_attempts=1)
        for _ in range(10)
    ]
    for job in jobs:
        d.wait_for(job, "failed")
    assert "10 of 10 jobs failed in the last hour; all of them with: no space left" in d.queue()["health"]["message"]
    d.environment["JOB"] = jobs[0]
    done = yield
    assert all(job in done.output for job in jobs)
    assert done.output.splitlines()[-1] == "no space left"
    cause.touch()
    yield
    for job in jobs:
        assert d.wait_for(job, "completed")["attempt"] == 2


@scene("Pattern 4: the populator does not run", populator={"enabled": True, "interval_seconds": 0.2})
def populator_does_not_run(d: Deployment) -> Steps:
    d.start()
    wait_until(lambda: d.ask("/populator")["is_healthy"])
    d.order("/daemons/queue_populator/stop")
    d.order("/work_queue/clear", include_running=True)
    wait_until(lambda: not d.queue()["pending"] and not d.queue()["in_progress"])
    wait_until(lambda: "populator_stalled" in {alert["alert"] for alert in d.queue()["alerts"]})
    assert d.ask("/populator")["details"]["daemon"] == "stopped"
    done = yield
    assert "stopped" in done.output
    assert d.queue()["pending"] == 0, "nothing filled the queue meanwhile"
    before = submitted(d)
    yield
    wait_until(lambda: submitted(d) > before)
    assert d.ask("/populator")["is_healthy"]
    assert loops(d)["QueuePopulatorLoop"]["running"]


@scene("Pattern 5: wrong configuration")
def wrong_configuration(d: Deployment) -> Steps:
    d.start()
    applied = "kinds: {hello: {command: [echo, hello]}}"
    d.order("/definition", text=applied)
    done = yield
    assert applied in done.output


def submitted(d: Deployment) -> int:
    return sum(kind.get("submitted", 0) for kind in d.queue()["totals"].values())


# -- the recoveries ---------------------------------------------------------------------------------------------------


@scene("Recovery 1: clear stuck jobs")
def clear_stuck_jobs(d: Deployment) -> Steps:
    jobs = stick(d)
    yield
    assert_released(d, jobs, "stuck")


@scene("Forget silent workers", queue={"lease_seconds": 1000})
def forget_silent_workers(d: Deployment) -> Steps:
    d.start(ago=600)
    mine = run_jobs(d, 1, *SILENT)[0]
    jobs = vanish(d, "ghost", 2)
    d.pass_time()
    wait_until(lambda: d.job(mine).get("last_sign_of_life_seconds") is not None and fresh(d))
    assert "ghost" in d.ask("/work_assignment_status")
    done = yield
    assert "1" in done.output.split(), done.output
    assert set(d.ask("/work_assignment_status")) == {NODE_ID}
    for job in jobs:
        record = d.job(job)
        assert (record["state"], record["failed_attempts"]) == ("pending", 0)
        assert d.request("POST", "/worker/complete", {"id": job, "attempt": 1, "worker": NODE_ID})[0] == 409
    assert d.job(mine)["attempt"] == 1, "a live worker keeps its jobs"


def fresh(d: Deployment) -> bool:
    """Return whether the node's own worker has sent a heartbeat since the clock was advanced."""
    heard = {worker["node"]: worker["last_heartbeat"] for worker in d.queue()["workers"]}
    oldest = min((at for node, at in heard.items() if node != NODE_ID), default=0)
    return heard.get(NODE_ID, 0) - oldest > 300


@scene("Restart a node")
def restart_a_node(d: Deployment) -> Steps:
    d.start()
    restart = Restart(d)
    yield
    restart.check()
    yield
    restart.check()
    d.environment |= {"HOST": "gpu-box-2", "CHECKOUT": d.project.name}
    done = yield
    restart.check()
    assert '{"ready":true}' in done.output


@scene("Recovery 3: purge failed jobs")
def purge_failed_jobs(d: Deployment) -> Steps:
    d.start(ago=1.5 * DAY)
    unfinished = unsuitable(d, 1)[0]
    old = fail(d, 2)
    d.pass_time()
    (recent,) = fail(d, 1)
    done = yield
    assert done.output.startswith("2 "), done.output
    assert [d.request("GET", f"/jobs/{job}")[0] for job in old] == [404, 404]
    assert d.job(recent)["state"] == "failed"
    assert d.job(unfinished)["state"] == "pending"


@scene("Recovery 4: repopulate")
def repopulate(d: Deployment) -> Steps:
    d.start()
    wanted = 12  # the players of config/jobs.yaml
    yield
    assert submitted(d) == wanted


# -- the loops behind it ----------------------------------------------------------------------------------------------


@scene("The job reaper", reaper={"interval_seconds": 0.2, "stuck_job_threshold_seconds": HOUR})
def job_reaper(d: Deployment) -> Steps:
    d.start(ago=2 * HOUR)
    healthy = run_jobs(d, 1, *ACTIVE)[0]
    silent = run_jobs(d, 1, *SILENT)[0]
    wait_until(lambda: d.job(silent).get("last_sign_of_life_seconds", 0) > 0.2)
    begun, *ghost = vanish(d, "ghost", 3)
    d.order("/worker/heartbeat", worker="ghost", jobs=[{"id": begun, "attempt": 1}])
    with leap(d, watchers=("health_monitor", "job_reaper")):
        wait_until(lambda: d.job(healthy)["last_sign_of_life_seconds"] < 60)
    for job in (silent, begun):
        wait_until(lambda job=job: d.job(job)["failed_attempts"] == 1)  # type: ignore[misc]
    for job in ghost:
        assert d.wait_for(job, "pending")["failed_attempts"] == 0, "it never ran"
    wait_until(lambda: loops(d)["JobReaperLoop"]["stats"]["jobs_reaped"] == 4)  # counted after their notes are stored
    reaped = loops(d)["JobReaperLoop"]["stats"]
    assert (reaped["lease_lapsed"], reaped["no_sign_of_life"]) == (3, 1)
    done = yield
    assert "stuck_job_threshold_seconds=3600" in done.output
    assert (d.job(healthy)["state"], d.job(healthy)["attempt"]) == ("running", 1), "a long-running job is not stuck"


# -- health and prevention --------------------------------------------------------------------------------------------


@scene("Monitoring")
def monitoring(d: Deployment) -> Steps:
    """The block writes and runs the script. The commands for the crontab are then run as cron would run them."""
    d.start()
    done = yield
    assert done.output == ""
    fail(d, 10)
    (d.home / "p2p-fleet/config").mkdir(parents=True)
    (d.home / "p2p-fleet/config/token").write_text(TOKEN)
    (d.home / "p2p-fleet/config/token").chmod(0o600)
    (d.home / "p2p-fleet/current").symlink_to(d.project / ".venv")
    (d.home / "p2p").symlink_to(d.project)
    (on_fleet_host,) = re.findall(r"^\*/5 \* \* \* \* (.*)$", PAGE.text, re.MULTILINE)
    (in_checkout,) = re.findall(r"the line's command is `(.*)`", PAGE.text)

    def cron(command: str = on_fleet_host) -> subprocess.CompletedProcess[str]:
        environment = {"HOME": str(d.home), "PATH": "/usr/bin:/bin", "P2P_URL": d.url}
        return subprocess.run(
            ["sh", "-c", command], cwd=d.home, env=environment, capture_output=True, text=True, check=False
        )

    first, second = cron(), cron(in_checkout)
    assert first.returncode == second.returncode == 1
    assert first.stderr.startswith("10 of 10 jobs failed") and second.stderr.startswith("10 of 10 jobs failed")
    events = d.project / "logs/coordination.log"
    wait_until(lambda: "ALERT_RAISED alert=queue_check" in events.read_text())
    assert events.read_text().count("ALERT_RAISED alert=queue_check") == 1
    d.order("/work_queue/purge_failed", max_age_hours=0)
    for job in [d.submit("true") for _ in range(11)]:
        d.wait_for(job, "completed")
    assert cron().returncode == 0
    wait_until(lambda: "ALERT_CLEARED alert=queue_check" in events.read_text())
    node = d.node_pid
    d.order("/admin/shutdown")
    wait_until(lambda: words_of(node) == b"")  # a node that is stopping is not ready, but still responds
    assert "no node responds" in cron().stderr


@scene("Python API")
def python_api(d: Deployment) -> Steps:
    """Also runs the calls of the quick reference, and checks that their endpoints exist."""
    (job,) = stick(d, 1)
    done = yield
    assert f"{job} command {NODE_ID} " in done.output
    assert "jobs_pulled" in done.output
    table = PAGE.text.partition("## Quick reference")[2]
    rows = [row.split("|") for row in table.splitlines() if row.startswith("|")][2:]
    calls = [call for row in rows for call in re.findall(r"`([^`]+)`", row[2])]
    assert len(calls) >= 20
    (imports,) = PAGE.sections["Python API"]
    block = replace(imports, text="\n".join([imports.text, f"job_id = {job!r}", *calls, ""]))
    d.run(block).check(block)
    endpoints = {(endpoint["method"], endpoint["path"]) for endpoint in d.ask("/")["pages"]}
    assert {(method, path) for method, paths in ENDPOINTS.items() for path in paths} <= endpoints
