"""Starts, stops and restarts this host's node, and stops its runner."""

from __future__ import annotations

import signal
import time

from p2p.deploy.onhost import node_client, processes
from p2p.deploy.onhost.installation import open_to_job_user, switch
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject, OrderError, report_progress
from p2p.deploy.onhost.service_managers import Systemd, manager_of

MAX_ENDS = 3


def install_service(host: LocalHost) -> JsonObject:
    return manager_of(host).install()


def start(host: LocalHost) -> JsonObject:
    """``was_running`` is the node's pid if it was already running, or None."""
    pid = processes.lock_holder(host.data / "node.lock")
    if host.has_job_user:
        open_to_job_user(host)
    manager_of(host).start()
    return {"was_running": pid}


def stop(host: LocalHost) -> JsonObject:
    """Stops the node and its service. The runner and jobs keep running."""
    lock = host.data / "node.lock"
    before = processes.lock_holder(lock)
    manager_of(host).stop()
    pid = processes.lock_holder(lock)
    if pid is not None:  # started by hand, or by a respawner that was killed
        processes.send_signal(pid, signal.SIGINT)
        processes.wait_until_ended(
            lambda: processes.lock_holder(lock) is None, on_delay=lambda: processes.send_signal(pid, signal.SIGKILL)
        )
    return {"stopped": before}


def restart(host: LocalHost, release: str | None) -> JsonObject:
    """Restarts the node, optionally on `release`. This is one request, so a broken connection cannot interrupt it."""
    try:
        stopped = stop(host)
        if release is not None:
            switch(host, release)
    finally:
        start(host)
    return stopped


def disable(host: LocalHost) -> JsonObject:
    """Stops the node from starting at boot."""
    manager = manager_of(host)
    if isinstance(manager, Systemd):
        manager.disable()
    return {}


def wait_ready(host: LocalHost, within: float, not_pid: int | None) -> JsonObject:
    """Waits for a node other than `not_pid` to be ready. Raises OrderError on timeout or after MAX_ENDS exits."""
    until, manager = time.monotonic() + within, manager_of(host)
    reported, ends = None, manager.ends()
    while True:
        pid = processes.lock_holder(host.data / "node.lock")
        starting = pid is None or pid == not_pid
        ready = {"ready": False, "reason": "it is starting"} if starting else node_client.readiness(host)
        if ready["ready"] or ready["reason"] == "draining":  # a requested drain survives a restart
            return {"pid": pid}
        if ready["reason"] != reported:
            reported = ready["reason"]
            report_progress(f"not ready: {reported}")
        if manager.gave_up() or manager.ends() - ends >= MAX_ENDS:
            raise OrderError("the node exits before it is ready", _end_of_log(host))
        if time.monotonic() > until:
            raise OrderError(f"the node was not ready within {within:g} s: {reported}", _end_of_log(host))
        time.sleep(0.2)


def _end_of_log(host: LocalHost) -> str:
    lines = [line for line in manager_of(host).log(20).splitlines() if line.strip() and " keeper: " not in line]
    return f"its log ends: {lines[-1].strip()[:300]}" if lines else "its log is empty"


def end_runner(host: LocalHost, within: float) -> JsonObject:
    """Stops the runner and its jobs, each within its grace period."""
    pid = processes.runner_pid(host)
    if pid is None:
        return {"ended": None}
    processes.send_signal(pid, signal.SIGTERM)
    until = time.monotonic() + within
    while (processes.PROC / str(pid)).exists() and processes.runner_pid(host) == pid:
        if time.monotonic() > until:
            raise OrderError(f"its runner did not stop its jobs within {within:g} s", f"to force it: kill -9 {pid}")
        time.sleep(processes.POLL_SECONDS)
    return {"ended": pid}


def log(host: LocalHost, lines: int) -> JsonObject:
    return {"text": manager_of(host).log(lines)}
