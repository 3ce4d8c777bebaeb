"""The scenes of DAEMON_FAILURE_RECOVERY.md. See `scenes`.

A daemon is crashed by a real system error: while the file ``sick`` exists in the home, querying the free space of the
data directory fails with EIO, which kills the health monitor.
"""

from __future__ import annotations

import os
import re
import signal
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.runbook.deployment import NODE_ID, Deployment
from tests.runbook.pages import Steps
from tests.runbook.scenes import SILENT, Scene, run_jobs
from tests.support.nodes import wait_until
from tests.support.processes import words_of

SCENES: dict[str, Scene] = {}


def scene(section: str) -> Callable[[Scene], Scene]:
    def register(function: Scene) -> Scene:
        assert section not in SCENES, section
        SCENES[section] = function
        return function

    return register


def daemon(d: Deployment, name: str) -> dict[str, Any]:
    told: dict[str, Any] = d.ask("/daemons")[name]
    return told


def sick(d: Deployment) -> Path:
    file = d.home / "sick"
    file.touch()
    return file


def fail(d: Deployment) -> Path:
    """Crash the health monitor until the supervisor stops restarting it."""
    file = sick(d)
    wait_until(lambda: daemon(d, "health_monitor")["state"] == "failed")
    return file


@scene("List the daemons")
def list_the_daemons(d: Deployment) -> Steps:
    d.order("/daemons/scheduler/stop")
    done = yield
    states = dict(line.split()[:2] for line in done.output.splitlines()[1:])
    assert set(states) == set(d.ask("/daemons"))
    assert {name for name, state in states.items() if state != "running"} == {"scheduler"}


def restarts_logged(d: Deployment) -> int:
    """Count the health monitor's restarts in the log, which lags slightly behind ``/daemons``."""
    log = d.project / "logs/coordination.log"
    return log.read_text().count("DAEMON_RESTARTED daemon=health_monitor") if log.exists() else 0


@scene("A daemon has failed")
def a_daemon_has_failed(d: Deployment) -> Steps:
    cause = fail(d)
    done = yield
    assert re.search(r"^health_monitor +failed .* OSError", done.output, re.MULTILINE)
    assert daemon(d, "health_monitor")["quick_deaths"] == 5
    assert "Input/output error" in done.output.partition("Traceback")[2]
    cause.unlink()
    done = yield
    assert "health_monitor is running" in done.output
    log = d.project / "logs/coordination.log"
    wait_until(lambda: "ALERT_CLEARED alert=daemon_failed:health_monitor" in log.read_text())
    assert "ALERT_RAISED alert=daemon_failed:health_monitor severity=critical" in log.read_text()
    runs = d.ask("/status")["loops"]["HealthMonitorLoop"]["runs"]
    wait_until(lambda: d.ask("/status")["loops"]["HealthMonitorLoop"]["runs"] > runs + 1)
    assert daemon(d, "health_monitor")["state"] == "running"


@scene("A daemon crashes repeatedly")
def crashes_repeatedly(d: Deployment) -> Steps:
    cause = sick(d)
    wait_until(lambda: restarts_logged(d) >= 2)
    done = yield
    counted = re.search(r"(\d+) daemon=health_monitor reason=.*Input/output error", done.output)
    assert counted is not None and int(counted[1]) >= 2, done.output
    cause.unlink()
    done = yield
    assert "health_monitor is running" in done.output
    assert daemon(d, "health_monitor")["quick_deaths"] == 0


@scene("A daemon was stopped")
def was_stopped(d: Deployment) -> Steps:
    d.order("/daemons/worker_pull/stop")
    yield
    d.wait_for(d.submit("true"), "completed")


@scene("A daemon makes no progress")
def no_progress(d: Deployment) -> Steps:
    done = yield
    assert all(f'"{loop}"' in done.output for loop in d.ask("/status")["loops"]), done.output
    assert '"last_error": null' in done.output
    done = yield
    assert "worker_pull is running" in done.output
    d.wait_for(d.submit("true"), "completed")


@scene("The runner was killed")
def runner_killed(d: Deployment) -> Steps:
    jobs = [*run_jobs(d, 2, *SILENT, max_attempts=1, requires={"cpus": 0.1})]
    other = run_jobs(d, 1, *SILENT, max_attempts=2, retry_backoff_seconds=0, requires={"cpus": 0.1})[0]
    runner = next(pid for pid in d.processes() if b"p2p.runner" in words_of(pid))
    os.kill(runner, signal.SIGKILL)
    for job in jobs:
        d.wait_for(job, "failed")
    wait_until(lambda: d.job(other)["attempt"] == 2 and d.job(other)["state"] == "running")
    done = yield
    for job in jobs:
        assert re.search(rf"^{job} .* {NODE_ID} .* the runner was killed", done.output, re.MULTILINE), done.output
    assert "p2p.runner" in done.output
    done = yield
    assert done.output.startswith("2 jobs")
    for job in jobs:
        d.wait_for(job, "running")


@scene("The node is down")
def node_gone(d: Deployment) -> Steps:
    job = run_jobs(d, 1, *SILENT)[0]
    d.kill()
    done = yield
    assert "p2p.runner" in done.output
    assert "no runner" not in done.output
    yield
    wait_until(d.ready)
    record = d.job(job)
    assert (record["state"], record["attempt"]) == ("running", 1)


@scene("The node hangs")
def node_hangs(d: Deployment) -> Steps:
    job = run_jobs(d, 1, *SILENT)[0]
    d.shell("p2pctl node stop; p2pctl node start")
    old = d.node_pid
    os.kill(old, signal.SIGSTOP)
    with socket.create_connection(("127.0.0.1", d.port), 5):
        pass  # the kernel still accepts its connections
    done = yield
    assert str(old) in done.output
    yield
    wait_until(d.ready)
    assert d.node_pid != old
    assert (d.job(job)["state"], d.job(job)["attempt"]) == ("running", 1)
