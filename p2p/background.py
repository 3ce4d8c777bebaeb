"""``scripts/start``: starts a node in the background with the given flags, and prints its state.

Returns when the node responds, even if it is still waiting for its peers. If it completes a cluster of three, waits a
few seconds for the voters and warns if the cluster cannot survive a failure. A running node is left alone.
`p2p.startup.respawn` restarts the node if it crashes.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from config import contexts
from config.access import SettingsError
from config.private_files import open_private
from config.settings import ROOT, Settings, load, log_file
from coordination.findings import readiness
from coordination.http.endpoint import Endpoint, tls_context
from p2p.startup import start_folder
from p2p.startup.import_path import isolated_command
from p2p.startup.start_warnings import founding_note, new_cluster_warning, short_token_warning

START_SECONDS = 60.0
READY_SECONDS = 5.0  # the longest that a node without peers needs, apart from replaying its journal
VOTERS_SECONDS = 15.0  # the longest wait for nodes that are about to become voters
LOOK_SECONDS = 0.1
LAST_LINES = 5
FULL_BYTES = 1 << 20


def main(arguments: Sequence[str] | None = None) -> int:
    """Returns 0 if the node runs, 1 if it exited or another program has its port, and 2 if a setting is invalid."""
    flags = list(sys.argv[1:] if arguments is None else arguments)
    try:
        start = start_folder.enter(flags)
    except SettingsError as error:
        return _fail(2, str(error))
    except start_folder.AmbiguousStart as error:
        with suppress(SettingsError):
            if (code := _report_running(load(flags))) is not None:
                return code
        return _fail(1, str(error))
    settings, flags = start.settings, start.flags
    if settings.port == 0:
        return _fail(2, "--port 0 picks an unknown port, so the node could not be reached; specify a port")
    host = settings.host_here
    if (code := _report_running(settings)) is not None:
        return code
    if start.warning:
        print(start.warning, file=sys.stderr)  # noqa: T201
    if start.founding_objection:
        print(start.founding_objection, file=sys.stderr)  # noqa: T201
    founding = founding_note(settings)
    log = log_file(settings, flags)
    for warning in filter(
        None, (new_cluster_warning(settings.data_dir, settings.peers), short_token_warning(settings))
    ):
        print(f"{warning}.", file=sys.stderr)  # noqa: T201
    try:
        node = _start(flags, log)
    except OSError as error:
        return _fail(1, f"{error.filename or log}: {error.strerror}; name another folder: --log-dir")
    try:
        code = _wait(node, flags, settings, host, log)
    except KeyboardInterrupt:
        return _fail(
            130, f"interrupted; the node keeps running; log {log}  process {node.pid}; to stop it: kill {node.pid}"
        )
    if founding and code == 0:
        print(f"  {founding}")  # noqa: T201
    return code


def _report_running(settings: Settings) -> int | None:
    """Returns the exit code if something responds on the node's port."""
    health = _ask(settings, "/health")
    if health is None:
        return None
    node_id = (_ask(settings, "/status?brief=1") or (0, {}))[1].get("node_id")
    who = f"node {node_id}" if node_id else "something"
    print(f"{who} already responds on {settings.host_here}:{settings.port}; stop it before starting it again")  # noqa: T201
    return 0 if health[0] == 200 else 1


def _wait(node: subprocess.Popen[bytes], flags: Sequence[str], settings: Settings, host: str, log: Path) -> int:
    if not _answers(node, settings):
        if node.poll() is None:
            # A node that waits for disk space logs that, but the full disk may not have taken the line.
            full = shutil.disk_usage(log.parent).free < FULL_BYTES
            why = "the disk is full, and it will start when there is space" if full else f"see {log}"
            return _fail(1, f"process {node.pid} does not respond on {host}:{settings.port}; {why}")
        return _fail(1, f"the node exited immediately. The end of {log}:\n{_tail(log)}")
    _start_respawn(node.pid, flags, settings, log)
    ready = _wait_until_ready(node, settings)
    if node.poll() is not None:
        return _fail(1, f"the node has exited. The end of {log}:\n{_tail(log)}")
    _print_state(settings, host, log, node.pid, ready)
    return 0


def _start_respawn(pid: int, flags: Sequence[str], settings: Settings, log: Path) -> None:
    task = {"pid": pid, "lock": str(settings.data_dir / "node.lock"), "log": str(log), "command": _command(flags)}
    process = subprocess.Popen(
        isolated_command("p2p.startup.respawn"),
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    assert process.stdin is not None
    with process.stdin:
        process.stdin.write(json.dumps(task).encode())
    process.returncode = 0  # it outlives this process and is never waited for


def _command(flags: Sequence[str]) -> list[str]:
    return [sys.executable, str(ROOT / "scripts/p2p_orchestrator.py"), *flags]


def _start(flags: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
    log.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(log, "ab", opener=open_private) as out:
        return subprocess.Popen(
            _command(flags),
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            start_new_session=True,  # the terminal's hang-up and Ctrl-C must not reach it
        )


def _answers(node: subprocess.Popen[bytes], settings: Settings) -> bool:
    """Waits until the node responds. Returns False if it exits or times out."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline and node.poll() is None:
        if _ask(settings, "/health") is not None:
            return node.poll() is None
        time.sleep(LOOK_SECONDS)
    return False


def _wait_until_ready(node: subprocess.Popen[bytes], settings: Settings) -> tuple[int, dict[str, Any]] | None:
    """Returns the node's last response to ``/ready``."""
    deadline = time.monotonic() + READY_SECONDS
    ready = _ask(settings, "/ready")
    while (ready is None or ready[0] == 503) and time.monotonic() < deadline and node.poll() is None:
        if ready and settings.peers and ready[1].get("code") not in readiness.PASSING:
            break  # it is waiting for other nodes, which may take long
        time.sleep(LOOK_SECONDS)
        ready = _ask(settings, "/ready")
    return ready


def _print_state(settings: Settings, host: str, log: Path, pid: int, ready: tuple[int, dict[str, Any]] | None) -> None:
    if ready is None:
        state = "runs, but is slow to respond; for its state: p2pctl status"
    elif ready[0] == 401:  # `local_reads` is off, and no token is sent to a port that anyone could hold
        state = "runs; to see whether it is ready: p2pctl status"
    else:
        state = "is ready" if ready[0] == 200 else f"runs: {ready[1].get('reason', '')}"
    print(f"node {settings.node_id} {state}")  # noqa: T201
    print(f"  {settings.scheme}://{host}:{settings.port}/  log {log}  process {pid}; to stop it: kill {pid}")  # noqa: T201
    if "CUDA_VISIBLE_DEVICES" in os.environ and (gpus := _ask(settings, "/gpus?here=1")):
        for note in gpus[1].get("left_out", {}).values():
            print(f"  it {note}")  # noqa: T201
    if settings.populator.enabled and ready and ready[0] == 200 and (kinds := _populated_kinds(settings)):
        print(f"  it keeps the queue filled with {kinds} jobs; to prevent that, start it with --no-populate")  # noqa: T201
    with suppress(SettingsError):
        if context := contexts.current_name():
            print(f"  p2pctl uses the context {context!r}; for this node, run: p2pctl cluster context use --none")  # noqa: T201
    if ready and ready[1].get("code") in readiness.OUTSIDE_CLUSTER:
        print("  the cluster cannot survive a failure until three nodes vote: see p2pctl status")  # noqa: T201
    elif ready and ready[0] == 200 and (warning := _wait_for_voters(settings)):
        print(f"  {warning}")  # noqa: T201


def _wait_for_voters(settings: Settings) -> str | None:
    """Waits while voters are being added. Returns the leader's warning if the cluster cannot survive a failure."""
    sys.stdout.flush()
    deadline = time.monotonic() + VOTERS_SECONDS
    tolerance: dict[str, Any] = {"pending": True, "warning": "the leader does not respond: see p2pctl status"}
    while tolerance.get("pending") and time.monotonic() < deadline:
        response = _ask(settings, "/admin/voters")
        if response is not None and response[0] == 200:
            tolerance = response[1]["fault_tolerance"]
        if tolerance.get("pending"):
            time.sleep(LOOK_SECONDS)
    return tolerance.get("warning")


def _populated_kinds(settings: Settings) -> str:
    details = (_ask(settings, "/populator") or (0, {}))[1].get("details", {})
    return ", ".join(details.get("targets", ())) if details.get("enabled") else ""


def _ask(settings: Settings, path: str) -> tuple[int, dict[str, Any]] | None:
    """The status and body of the node's response, or None if there is none."""
    tls = tls_context(settings.tls_ca) if settings.tls_ca and settings.tls_cert else None
    return Endpoint(settings.host_here, settings.port, tls).probe(path, 2)


def _tail(log: Path) -> str:
    return "\n".join(log.read_text(encoding="utf-8", errors="replace").splitlines()[-LAST_LINES:])


def _fail(code: int, why: str) -> int:
    print(f"scripts/start: {why}", file=sys.stderr)  # noqa: T201
    return code


if __name__ == "__main__":
    sys.exit(main())
