"""Runs a pool's node. When the node exits, stops its runner and its jobs, and deletes its directory.

``python -m p2p.features.pools.machine.supervisor FOLDER`` reads the plan that `install` has left there. Its exit code
is the node's (`p2p.main`), or 0 if it was asked to stop. It restarts a node that has crashed, whose jobs then continue.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path

from p2p.access import join_script
from p2p.deploy.onhost import node_client
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.processes import lock_holder, runner_pid, send_signal
from p2p.deploy.onhost.protocol import JsonObject, OrderError
from p2p.features.pools.machine import node_files, release_cache
from p2p.features.pools.machine.install import PLAN, STOP_SIGNALS
from p2p.runner.linux import processes
from p2p.startup.respawn import CLUSTER_LOST, NodeSupervisor, RestartRule, rotate

RULE = RestartRule(pause_seconds=lambda exits: exits - 1, max_exits=5)
POLL_SECONDS, CHORE_SECONDS = 0.1, 600.0
READY_SECONDS, RUNNER_SECONDS, KILL_SECONDS, ON_LOST_SECONDS = 180.0, 10.0, 10.0, 600.0
KEPT_LINES = 20
FLUSH_SECONDS = 5.0


class MachineSupervisor(NodeSupervisor):
    """`log` is the file of the standard streams in the background. It is kept if the node fails."""

    def __init__(self, host: LocalHost, on_lost: str | None, log: Path | None) -> None:
        command = [sys.executable, "-I", "-m", "scripts.p2p_orchestrator", "--config", "config/cluster.yaml"]
        super().__init__("supervisor", command, RULE, None, host.dir)
        self._host, self._on_lost, self._output = host, on_lost, log
        self._environment = host.current.resolve()
        self._node: subprocess.Popen[bytes] | None = None

    def run(self) -> int:
        for number in STOP_SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, self._on_signal)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
        processes.adopt_orphans()
        try:
            (self._host.dir / "pid").write_text(f"{os.getpid()}\n")
            code = self.keep_running()
        finally:
            self._stop_jobs()
            _delete(self._host.dir)
        if code == CLUSTER_LOST and self._on_lost:
            self._run_on_lost(self._on_lost)
        if code == 0 and self._output is not None:
            self._output.unlink(missing_ok=True)
        return code

    def _on_signal(self, number: int, _: object) -> None:
        self.stopping = True
        if self._node is not None and self._node.returncode is None:
            send_signal(self._node.pid, signal.SIGINT if number == signal.SIGINT else signal.SIGTERM)

    def wait_for(self, node: subprocess.Popen[bytes]) -> int:
        self._node = node
        if self.stopping:  # the signal came just before
            node.terminate()
        chores_at = time.monotonic()
        while node.returncode is None:
            time.sleep(POLL_SECONDS)
            self._reap()
            if time.monotonic() - chores_at > CHORE_SECONDS:
                chores_at = time.monotonic()
                release_cache.mark_used(self._environment)
                if self._output is not None:
                    rotate(self._output, self._host.logs / "p2p.log", 1)
        return node.returncode

    def _reap(self) -> bool:
        """Reaps the children that have exited, including adopted ones. Returns whether any child is left."""
        try:
            while (exited := os.waitpid(-1, os.WNOHANG))[0]:
                if self._node is not None and exited[0] == self._node.pid:
                    self._node.returncode = os.waitstatus_to_exitcode(exited[1])
        except ChildProcessError:
            return False
        return True

    def _stop_jobs(self) -> None:
        """The runner gets time to stop its jobs and their containers. Whatever remains is killed."""
        if (runner := runner_pid(self._host)) is not None:
            send_signal(runner, signal.SIGTERM)
            until = time.monotonic() + RUNNER_SECONDS
            while runner_pid(self._host) == runner and time.monotonic() < until:
                time.sleep(POLL_SECONDS)
        until = time.monotonic() + KILL_SECONDS
        while self._reap():
            if time.monotonic() > until:
                self.say(f"these processes do not exit after SIGKILL: {processes.children()}")
                return
            for pid in processes.children():
                processes.signal_child(pid, signal.SIGKILL)
            time.sleep(POLL_SECONDS / 5)

    def _run_on_lost(self, command: str) -> None:
        self.say("the cluster is lost; running the pool's on_lost command")
        env = {**os.environ, "P2P_MACHINE": self._host.node_id}
        try:
            done = subprocess.run(
                ["/bin/sh", "-c", command], stdin=subprocess.DEVNULL, env=env, timeout=ON_LOST_SECONDS, check=False
            )
            problem = f"exited with code {done.returncode}" if done.returncode else ""
        except subprocess.TimeoutExpired:
            problem = f"took longer than {ON_LOST_SECONDS:g} s"
        if problem:
            self.say(f"on_lost {problem}, so this machine may still be running; release it at its provider")


def main(folder: Path) -> int:
    os.chdir("/")
    plan: JsonObject = {}
    try:
        plan = json.loads((folder / PLAN).read_bytes())
        (folder / PLAN).unlink()
        host, reservation = node_files.write(folder, plan)
    except (OrderError, OSError) as error:
        sys.stderr.write(f"error: {folder.name}: {error}\n")
        _delete(folder)
        _report_failure(plan, f"its node cannot be configured: {error}")
        return 2
    with reservation:
        _report_step(plan, "starting its node")
        return _in_foreground(host, plan) if plan["options"]["foreground"] else _in_background(host, plan)


def _in_foreground(host: LocalHost, plan: JsonObject) -> int:
    """The cluster rejects the report of a node that has joined."""
    supervisor = MachineSupervisor(host, plan["on_lost"], None)
    with _last_errors() as lines:
        check = threading.Timer(READY_SECONDS, _report_unless_ready, (host, plan, lines))
        check.daemon = True
        check.start()
        code = supervisor.run()
        check.cancel()
    if code not in (0, CLUSTER_LOST) and not supervisor.stopping:
        _report_failure(plan, f"its node exited with code {code}", lines)
    return code


def _report_unless_ready(host: LocalHost, plan: JsonObject, lines: deque[str]) -> None:
    ready = node_client.readiness(host)
    if not ready["ready"] and ready["reason"] != "draining":
        _report_failure(plan, f"its node was not ready within {READY_SECONDS:g} s: {ready['reason']}", lines.copy())


def _in_background(host: LocalHost, plan: JsonObject) -> int:
    """The child gives up the session and the standard streams, so that ssh or a provider's script can return."""
    log = host.dir.with_name(f"{host.dir.name}.log")
    output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW, 0o600)
    if (child := os.fork()) == 0:
        os.setsid()
        for stream, target in enumerate((os.open(os.devnull, os.O_RDONLY), output, output)):
            os.dup2(target, stream)
        return MachineSupervisor(host, plan["on_lost"], log).run()
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    if problem := _wait_until_joined(host, child):
        lines = []
        with contextlib.suppress(OSError):
            lines = log.read_text(errors="replace").splitlines(keepends=True)[-KEPT_LINES:]
        sys.stderr.writelines([*lines, f"error: {host.node_id}: {problem}\n"])
        _report_failure(plan, problem, lines)
        return 1
    sys.stdout.write(f"{host.node_id} has joined; its supervisor is process {child}, and its log is {log}\n")
    return 0


def _wait_until_joined(host: LocalHost, supervisor: int) -> str:
    """Returns why the node has not joined, or "". In the first case, the node has been stopped."""
    until, reason = time.monotonic() + READY_SECONDS, "it is starting"
    while time.monotonic() < until:
        if os.waitpid(supervisor, os.WNOHANG)[0]:
            return "its node exited before it had joined"
        if lock_holder(host.data / "node.lock") is not None:
            ready = node_client.readiness(host)
            if ready["ready"] or (reason := ready["reason"]) == "draining":
                return ""
        time.sleep(POLL_SECONDS)
    send_signal(supervisor, signal.SIGINT)
    os.waitpid(supervisor, 0)
    return f"its node was not ready within {READY_SECONDS:g} s: {reason}"


def _delete(folder: Path) -> None:
    """The credentials go first. Stored files and jobs' directories may be read-only."""
    shutil.rmtree(folder / "config", ignore_errors=True)
    for parent, directories, _ in os.walk(folder):
        for path in (Path(parent, name) for name in directories):
            with contextlib.suppress(OSError):
                if not path.is_symlink() and not os.access(path, os.R_OK | os.W_OK | os.X_OK):
                    path.chmod(0o700)
    shutil.rmtree(folder, ignore_errors=True)
    if folder.exists():
        with contextlib.suppress(OSError):  # the disk may be full
            sys.stderr.write(f"warning: some files in {folder} cannot be deleted\n")


def _report_step(plan: JsonObject, text: str) -> None:
    join_script.Reporter(*plan["report_to"]).step(text)


def _report_failure(plan: JsonObject, problem: str, output: Iterable[str] = ()) -> None:
    """Tells the cluster why a pool's node did not start, with the end of its output."""
    join_script.Reporter(*plan["report_to"]).failure(problem, "".join(output))


@contextlib.contextmanager
def _last_errors() -> Iterator[deque[str]]:
    """Keeps the last lines that this process and its children write to stderr, and passes all of them on."""
    lines, original, (source, sink) = deque[str](maxlen=KEPT_LINES), os.dup(2), os.pipe()

    def copy() -> None:
        with os.fdopen(source, "rb") as pipe:
            for line in pipe:
                lines.append(line.decode(errors="replace"))
                with contextlib.suppress(OSError):  # a full disk or a closed terminal must not block the node
                    os.write(original, line)

    copier = threading.Thread(target=copy, daemon=True)
    copier.start()
    os.dup2(sink, 2)
    os.close(sink)
    try:
        yield lines
    finally:
        os.dup2(original, 2)
        copier.join(FLUSH_SECONDS)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
