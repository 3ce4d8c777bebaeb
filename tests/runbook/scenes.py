"""The scenes of WORK_QUEUE_STALLS.md and released_commands.md.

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
from tests.runbook.pages import RELEASED, Page, Steps
from tests.support.nodes import ROOT, wait_until
from tests.support.processes import words_of

Scene = Callable[[Deployment], Steps]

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
def leap(d: Deployment, left: float = 0.0, *, watchers: tuple[str, ...] = ("health_monitor",)) -> Iterator[None]:
    """Advance the clock. The `watchers` are stopped during the body, because all heartbeats look overdue at first."""
    for name in watchers:
        d.order(f"/daemons/{name}/stop")
    d.pass_time(left)
    yield
    for name in watchers:
        d.order(f"/daemons/{name}/start")


def stick(d: Deployment, n: int = 2, *, ago: float = 2 * HOUR, left: float = 0.0) -> list[str]:
    """Return `n` jobs that have been inactive for two hours, beside an active one. Start the node if needed."""
    if not d.ready():
        d.start(ago=ago)
    before = {job["id"] for job in d.ask("/jobs?state=running")["jobs"]}
    healthy = run_jobs(d, 1, *ACTIVE, requires={"cpus": 0.1})
    jobs = run_jobs(d, n, *SILENT, requires={"cpus": 0.1})
    wait_until(
        lambda: all(d.job(job).get("last_sign_of_life_seconds", 0) > 0.2 for job in jobs)
    )  # starting counts as activity

    def told() -> bool:
        reasons = {job["id"]: job["reason"] for job in d.ask("/work_queue/stuck?threshold_seconds=3600")["jobs"]}
        return set(jobs) <= set(reasons) <= before | set(jobs) and all("no output" in why for why in reasons.values())

    with leap(d, left):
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


# -- before you begin, overview, detection ----------------------------------------------------------------------------


@scene("First")
def before_you_begin(d: Deployment) -> Steps:
    d.start()
    done = yield RELEASED
    assert "no problems" in done.output or " warning" in done.output.splitlines()[-1]


@scene("On a cluster with a token")
def with_a_token(d: Deployment) -> Steps:
    file = d.home / "token"
    file.write_text(TOKEN)
    file.chmod(0o600)
    d.environment["RINGRIFT_CLUSTER_AUTH_TOKEN_FILE"] = str(file)
    d.start()
    assert d.request("POST", "/work_queue/purge_failed", {})[0] == 401
    d.token = TOKEN
    done = yield RELEASED
    assert '{"purged":0}' in done.output
    assert (d.home / ".p2p/.curlrc").stat().st_mode & 0o077 == 0


@scene("Stall or slow queue?")
def stall_or_slow(d: Deployment) -> Steps:
    d.start()
    d.submit("sleep", "0.1", array="1-2000%1")
    wait_until(lambda: d.queue()["completed_hour"])
    done = yield RELEASED
    label, _, number = done.output.strip().rpartition(" ")
    assert label == "completed meanwhile:"
    assert int(number) > 0


@scene("From the shell")
def from_the_shell(d: Deployment) -> Steps:
    stick(d, 11)
    unsuitable(d, 3)
    wait_until(lambda: "stuck_jobs" in {alert["alert"] for alert in d.queue()["alerts"]})
    done = yield RELEASED
    lines = [" ".join(line.split()) for line in done.output.splitlines()]
    assert {"pending 3", "in_progress 12", "active_workers 1", "stalled 11"} <= set(lines), done.output
    assert "alert stuck_jobs 11 jobs are inactive, more than 10: p2pctl jobs stuck" in lines, done.output
    done = yield RELEASED
    assert f"{NODE_ID} leader leader: {NODE_ID} alive: 1" in done.output
    assert set(loops(d)) <= set(done.output.split())
    assert "NOT RUNNING" not in done.output
    done = yield RELEASED
    assert '"assigned": 12' in done.output
    done = yield
    assert "3 pending" in done.output and "11 stalled" in done.output and "stuck_jobs" in done.output
    assert re.search(rf"^{NODE_ID} +12 ", done.output, re.MULTILINE)
    assert re.search(r"^job_reaper +running ", done.output, re.MULTILINE)


@scene("From Python")
def from_python(d: Deployment) -> Steps:
    stuck = stick(d)
    failed = fail(d, 2)
    waiting = unsuitable(d, 1)
    done = yield RELEASED
    assert "pending: 1 in progress: 3" in done.output
    for job in (*stuck, *failed):
        assert job in done.output
    assert not any(job in done.output for job in waiting)
    assert "CUDA error: out of memory" in done.output
    assert "True healthy" in done.output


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
    for job in stuck:
        d.order(f"/jobs/{job}/cancel")
    done = yield RELEASED
    assert "alive" in done.output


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
    done = yield RELEASED
    for job in jobs:
        assert f"{job} command - all 1 known workers have been silent" in done.output
    assert '"state": "stopped"' in done.output
    done = yield RELEASED
    assert "[]" in done.output
    assert "stopped" in done.output
    yield RELEASED
    for job in jobs:
        d.wait_for(job, "completed")
    assert "fits on no node" in d.job(impossible)["why_pending"]
    d.order("/daemons/worker_pull/stop")
    yield
    d.wait_for(d.submit("true"), "completed")


@scene("Pattern 2: jobs stuck in progress", reaper={"stuck_job_threshold_seconds": HOUR})
def stuck_in_progress(d: Deployment) -> Steps:
    jobs = stick(d)
    assert d.queue()["stalled"] == len(jobs), d.ask("/work_queue/stuck")
    wait_until(lambda: (d.project / "logs/coordination.log").read_text().count("WORK_STALLED") == len(jobs))
    done = yield RELEASED
    assert done.output.count("no output, progress, CPU or GPU use for") == len(jobs)
    done = yield RELEASED
    assert all(f"{job} {NODE_ID} no output" in done.output for job in jobs)
    assert done.output.splitlines()[-1] == str(len(jobs))
    done = yield
    assert all(job in done.output for job in jobs)
    d.environment["JOB"] = jobs[0]
    yield
    assert_released(d, jobs[:1], "stuck_timeout")
    assert d.job(jobs[1])["attempt"] == 1
    yield RELEASED
    assert_released(d, jobs, "stuck_timeout")
    assert d.queue()["stalled"] == 0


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
    done = yield RELEASED
    assert "('command', 10)" in done.output
    assert f"('{NODE_ID}', 10)" in done.output
    done = yield RELEASED
    assert done.output.split()[0] == "10"
    assert done.output.splitlines()[-1] == "no space left"
    d.environment["JOB"] = jobs[0]
    done = yield
    assert all(job in done.output for job in jobs)
    assert done.output.splitlines()[-1] == "no space left"
    cause.touch()
    yield RELEASED
    for job in jobs:
        d.wait_for(job, "completed")
    (another,) = fail(d, 1)
    yield
    wait_until(lambda: d.job(another)["attempt"] == 2)


@scene("Pattern 4: the populator does not run", populator={"enabled": True, "interval_seconds": 0.2})
def populator_does_not_run(d: Deployment) -> Steps:
    d.start()
    wait_until(lambda: d.ask("/populator")["is_healthy"])
    d.order("/daemons/queue_populator/stop")
    d.order("/work_queue/clear", include_running=True)
    wait_until(lambda: not d.queue()["pending"] and not d.queue()["in_progress"])
    wait_until(lambda: "populator_stalled" in {alert["alert"] for alert in d.queue()["alerts"]})
    done = yield RELEASED
    assert done.output.startswith("False its daemon is not running (stopped)")
    done = yield RELEASED
    assert '"daemon": "stopped"' in done.output
    done = yield
    assert "stopped" in done.output
    assert d.queue()["pending"] == 0, "nothing filled the queue meanwhile"
    before = submitted(d)
    yield RELEASED
    wait_until(lambda: submitted(d) > before)
    assert d.ask("/populator")["is_healthy"]
    assert loops(d)["QueuePopulatorLoop"]["running"]
    d.order("/daemons/queue_populator/stop")
    yield
    wait_until(lambda: loops(d)["QueuePopulatorLoop"]["running"])


@scene("Pattern 5: wrong configuration")
def wrong_configuration(d: Deployment) -> Steps:
    d.start()
    applied = "kinds: {hello: {command: [echo, hello]}}"
    d.order("/definition", text=applied)
    done = yield
    assert applied in done.output


def submitted(d: Deployment) -> int:
    return sum(kind.get("submitted", 0) for kind in d.queue()["totals"].values())


# -- the five recoveries ----------------------------------------------------------------------------------------------


@scene("Recovery 1: clear stuck jobs")
def clear_stuck_jobs(d: Deployment) -> Steps:
    jobs = stick(d, ago=9 * HOUR, left=6 * HOUR)
    yield
    assert_released(d, jobs, "stuck")
    for job in jobs:
        d.order(f"/jobs/{job}/cancel")
    jobs = stick(d, left=3 * HOUR)
    yield RELEASED
    assert_released(d, jobs, "stuck_timeout")
    for job in jobs:
        d.order(f"/jobs/{job}/cancel")
    jobs = stick(d)
    done = yield RELEASED
    assert f'"released":{len(jobs)}' in done.output
    assert_released(d, jobs, "stuck")


@scene("Forget silent workers", queue={"lease_seconds": 1000})
def forget_silent_workers(d: Deployment) -> Steps:
    d.start(ago=1_800)
    mine = run_jobs(d, 1, *SILENT)[0]
    for worker, left, source in (("shade", 1_200, None), ("ghost", 600, RELEASED), ("phantom", 0, RELEASED)):
        jobs = vanish(d, worker, 2)
        d.pass_time(left)
        wait_until(lambda: d.job(mine).get("last_sign_of_life_seconds") is not None and fresh(d))
        assert worker in d.ask("/work_assignment_status")
        done = yield source
        assert "1" in done.output.split() or '{"cleared":1}' in done.output, done.output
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
    done = yield RELEASED
    assert "none was running" not in done.output
    restart.check()
    done = yield RELEASED
    restart.check()
    assert '{"ready":true}' in done.output


@scene("Recovery 3: purge failed jobs")
def purge_failed_jobs(d: Deployment) -> Steps:
    d.start(ago=4.5 * DAY)
    unfinished = unsuitable(d, 1)[0]
    for left, source in ((3 * DAY, None), (1.5 * DAY, RELEASED), (0.0, RELEASED)):
        old = fail(d, 2)
        d.pass_time(left)
        recent = fail(d, 1)
        done = yield source
        assert done.output.startswith("2 ") or '{"purged":2}' in done.output, done.output
        assert [d.request("GET", f"/jobs/{job}")[0] for job in old] == [404, 404]
        assert d.job(recent[0])["state"] == "failed"
        d.order("/work_queue/purge_failed", max_age_hours=0)
    assert d.job(unfinished)["state"] == "pending"


@scene("Recovery 4: repopulate")
def repopulate(d: Deployment) -> Steps:
    d.start()
    wanted = 12  # the players of config/jobs.yaml
    done = yield RELEASED
    assert done.output.split() == [str(wanted), "added"]
    assert submitted(d) == wanted
    d.order("/work_queue/clear", include_running=True)
    wait_until(lambda: not d.queue()["pending"] and not d.queue()["in_progress"])
    done = yield RELEASED
    assert f'{{"added":{wanted}}}' in done.output
    assert submitted(d) == 2 * wanted
    d.order("/work_queue/clear", include_running=True)
    wait_until(lambda: not d.queue()["pending"] and not d.queue()["in_progress"])
    yield
    assert submitted(d) == 3 * wanted


@scene("Recovery 5: full reset")
def full_reset(d: Deployment) -> Steps:
    d.start()
    restart = Restart(d)
    junk = unsuitable(d, 5)
    done = yield RELEASED
    assert done.output.split() == ["5", "dropped"]
    assert (d.queue()["pending"], d.queue()["in_progress"]) == (0, 1)
    assert {d.job(job)["state"] for job in junk} == {"cancelled"}
    yield RELEASED
    restart.check()
    assert d.queue()["pending"] == 0
    done = yield RELEASED
    assert done.output.startswith("12 added")
    wait_until(lambda: d.queue()["completed_hour"] > 0)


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
    done = yield RELEASED
    assert "running: True" in done.output
    reaped = loops(d)["JobReaperLoop"]["stats"]
    assert (reaped["jobs_reaped"], reaped["lease_lapsed"], reaped["no_sign_of_life"]) == (4, 3, 1)
    assert "reaped: 4" in done.output
    d.order("/daemons/job_reaper/stop")
    done = yield RELEASED
    assert done.output.strip() == "True"
    done = yield
    assert "stuck_job_threshold_seconds=3600" in done.output
    assert not loops(d)["JobReaperLoop"]["running"]
    yield RELEASED
    wait_until(lambda: loops(d)["JobReaperLoop"]["running"])
    assert (d.job(healthy)["state"], d.job(healthy)["attempt"]) == ("running", 1), "a long-running job is not stuck"


@scene("The worker's pull loop")
def pull_loop(d: Deployment) -> Steps:
    d.start()
    run_jobs(d, 2, *SILENT, requires={"cpus": 0.1})
    done = yield RELEASED
    assert "running: True errors: 0" in done.output
    assert "pulled: 2 failures: 0" in done.output


@scene("Work assignment")
def work_assignment(d: Deployment) -> Steps:
    d.start()
    vanish(d, "ghost", 2)
    fail(d, 1)
    done = yield RELEASED
    assert "ghost assigned 2 completed 0 failed 0 heard" in done.output
    assert f"{NODE_ID} assigned 0 completed 0 failed 1 heard" in done.output


# -- health and prevention --------------------------------------------------------------------------------------------


@scene("Health check")
def health_check(d: Deployment) -> Steps:
    d.start(ago=HOUR)
    unsuitable(d, 1)
    d.queue()
    d.pass_time(10)
    assert "nothing completed for 6" in d.queue()["health"]["message"]
    done = yield RELEASED
    assert done.output.startswith("False - work is pending and nothing completed")
    assert "queue_depth 1" in done.output
    d.order("/work_queue/clear")
    done = yield RELEASED
    assert done.output.strip() == "healthy"


@scene("Timeouts")
def timeouts(d: Deployment) -> Steps:
    d.start()
    restart = Restart(d)
    earlier = d.order("/jobs", kind="selfplay", requires={"labels": {"zone": "moon"}})["id"]
    yield RELEASED
    restart.check()
    later = d.order("/jobs", kind="selfplay", requires={"labels": {"zone": "moon"}})["id"]
    assert (d.job(earlier)["timeout_seconds"], d.job(later)["timeout_seconds"]) == (7200, 5400)


@scene("Monitoring")
def monitoring(d: Deployment) -> Steps:
    """The block writes and runs the script. The crontab line beside it is then run as cron would run it."""
    d.start()
    done = yield RELEASED
    assert done.output == ""
    done = yield
    assert done.output == ""
    fail(d, 10)
    (d.home / "p2p-fleet/config").mkdir(parents=True)
    (d.home / "p2p-fleet/config/token").write_text(TOKEN)
    (d.home / "p2p-fleet/config/token").chmod(0o600)
    (d.home / "p2p-fleet/current").symlink_to(d.project / ".venv")

    def cron(page: str = "docs/runbooks/WORK_QUEUE_STALLS.md") -> subprocess.CompletedProcess[str]:
        (command,) = re.findall(r"^\*/5 \* \* \* \* (.*)$", (ROOT / page).read_text(), re.MULTILINE)
        environment = {"HOME": str(d.home), "PATH": "/usr/bin:/bin", "P2P_URL": d.url}
        return subprocess.run(
            ["sh", "-c", command], cwd=d.home, env=environment, capture_output=True, text=True, check=False
        )

    first, second = cron(), cron("tests/runbook/released_commands.md")
    assert first.returncode == second.returncode == 1
    assert first.stderr.startswith("10 of 10 jobs failed")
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
    page = Page(ROOT / "docs/runbooks/WORK_QUEUE_STALLS.md")
    table = page.text.partition("## Quick reference")[2]
    rows = [row.split("|") for row in table.splitlines() if row.startswith("|")][2:]
    calls = [call for row in rows for call in re.findall(r"`([^`]+)`", row[2])]
    assert len(calls) >= 20
    (imports,) = page.sections["Python API"]
    block = replace(imports, text="\n".join([imports.text, f"job_id = {job!r}", *calls, ""]))
    d.run(block).check(block)
    endpoints = {(endpoint["method"], endpoint["path"]) for endpoint in d.ask("/")["pages"]}
    assert {(method, path) for method, paths in ENDPOINTS.items() for path in paths} <= endpoints


@scene("Retention")
def retention(d: Deployment) -> Steps:
    done = yield RELEASED
    assert "keep_finished=None" in done.output
    d.start()
