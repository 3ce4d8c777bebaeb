"""A fast ``python`` for the simulated hosts. Starting a real interpreter takes longer than most commands do.

A fork server (``python -m tests.runbook.interpreter NAME …``) imports the modules of a node, ``p2pctl`` and the
operators' API. Each Python on a host is a fork of it, with the caller's streams, environment and directory. `CLIENT`
requests the fork, waits for it and exits with its status. Nodes set their own command line, for ``pkill -f``.

Two faults can be injected. The clocks are set back by the seconds in the file that RUNBOOK_CLOCK names, and while a
file ``sick`` exists in the home, querying disk usage fails with EIO, as on a failing disk.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import gc
import importlib
import marshal
import os
import runpy
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, NoReturn

from p2p.system.syscalls import ProcessHandle, first_ready
from tests.support import forked
from tests.support.patience import HUNG

MOST_BYTES = 128 << 10
NODE = "p2p_orchestrator.py"
PRELOADED = (
    *("p2p.main", "p2p.cli.main", "p2p.cli.client", "p2p.loops.job_loops", "tests.runbook.repl"),
    *("coordination.work_queue", "coordination.daemon_manager", "coordination.unified_queue_populator"),
)
COMMANDS = ("status", "jobs", "logs", "stuck", "daemons", "node", "nodes", "voters", "files")  # those used most
# Uses `_socket`, because importing `socket` would double the startup time.
CLIENT = """#!{python} -ISs
import _socket, array, marshal, os, sys
door = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
door.connect({name!r})
asked = marshal.dumps((sys.argv, dict(os.environ), os.getcwd()))
door.sendmsg([asked], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, array.array("i", [0, 1, 2]))])
code = int(door.recv(100) or 1)
if code < 0:
    import signal
    signal.signal(-code, signal.SIG_DFL) if code != -9 else None
    os.kill(os.getpid(), -code)
sys.exit(code)
"""


PYTHON = """#!/bin/sh
case "$1 $2 $3" in
  "-I -c "*p2p.p2pctl*) shift 4; exec "{folder}/fork" -m p2p "$@" ;;
  "-I -c "*p2p.background*) shift 4; exec "{folder}/fork" -m p2p.background "$@" ;;
esac
case "$1 $2" in
  -I*|-c*|*json.tool) exec "{python}" -S "$@" ;;  # nothing that is installed
  *pytest) exec "{python}" "$@" ;;
esac
exec "{folder}/fork" "$@"
"""


def install(folder: Path) -> None:
    """Install ``python`` and ``p2pctl`` in this folder."""
    python = PYTHON.format(python=sys.executable, folder=folder)
    order = f'#!/bin/sh\nexec "{folder}/fork" -m p2p "$@"\n'
    for name, text in (("fork", client()), ("python", python), ("p2pctl", order)):
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)


@functools.cache
def client() -> str:
    """Start the fork server and return the client's source. All processes of a test run share one server, which exits
    with the process that started them."""
    name = f"p2p-runbook-{forked.RUN}"
    until = os.getppid() if "PYTEST_XDIST_WORKER" in os.environ else os.getpid()
    subprocess.run(
        [sys.executable, "-m", "tests.runbook.interpreter", name, str(until), forked.ROOM],
        cwd=forked.ROOT,
        env={"PATH": os.environ["PATH"], "PYTHONUTF8": "1"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        check=True,
    )
    return CLIENT.format(python=sys.executable, name=f"\0{name}")


# -- the fork server ---------------------------------------------------------------------------------------------------


def _set_back() -> None:
    """Patch the clocks to run behind in forks that have RUNBOOK_CLOCK set."""
    now, clock, last = time.time_ns, time.clock_gettime_ns, [0]

    def back() -> int:
        if (name := os.environ.get("RUNBOOK_CLOCK")) is None:
            return 0
        with contextlib.suppress(OSError, ValueError), open(name) as file:  # noqa: PTH123 - asked all the time
            last[0] = int(float(file.read()) * 1e9)
        return last[0]

    time.time_ns = lambda: now() - back()
    time.time = lambda: time.time_ns() / 1e9
    time.clock_gettime_ns = lambda which: clock(which) - (back() if which == time.CLOCK_BOOTTIME else 0)


def _sicken() -> None:
    usage = shutil.disk_usage

    def asked(path: Any) -> Any:
        if os.path.exists(os.environ.get("RUNBOOK_HOME", "") + "/sick"):  # noqa: PTH110
            raise OSError(5, "Input/output error", str(path))
        return usage(path)

    shutil.disk_usage = asked  # type: ignore[assignment]


def _take_time() -> None:
    """Lengthen the doctor's timeouts, so that a busy machine is not reported as hung."""
    from p2p.cli import doctor
    from p2p.cli.doctor import asking, machine

    doctor.MACHINE_SECONDS = machine.DRIVER_SECONDS = HUNG
    asking.CONNECT_SECONDS = asking.ANSWER_SECONDS = asking.WHOLE_SECONDS = HUNG


def _serve(listener: socket.socket, until: ProcessHandle) -> list[str] | None:
    """Return the arguments in each fork. In the server, return None once the process `until` has exited."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reap the supervisors of the forks automatically
    while True:
        if first_ready([until, listener.fileno()]) is until:
            return None
        door, _ = listener.accept()
        with door:
            if not os.fork():
                listener.close()
                until.close()
                return _begun(door)


def _begun(door: socket.socket) -> list[str]:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    asked, streams, _, _ = socket.recv_fds(door, MOST_BYTES, 3)
    if not asked:
        os._exit(0)  # the client was killed before it sent its request
    if process := os.fork():
        for stream in streams:
            os.close(stream)  # readers see EOF only after the last copy is closed
        code = os.waitstatus_to_exitcode(os.waitpid(process, 0)[1])
        with contextlib.suppress(OSError):  # the client has gone
            door.send(b"%d" % code)
        os._exit(0)
    door.close()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    # Reopen the streams, because they cache whether they are seekable.
    sys.stdin, sys.stdout = open(0, closefd=False), open(1, "w", closefd=False)  # noqa: SIM115
    sys.stderr = open(2, "w", buffering=1, errors="backslashreplace", closefd=False)  # noqa: SIM115
    (client, *words), environment, folder = marshal.loads(asked)
    if not words[0].endswith(NODE):  # a node's jobs must be real processes
        sys.executable = f"{os.path.dirname(client)}/python"  # noqa: PTH120
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    return words


def _run(words: list[str]) -> int:
    """Run the equivalent of ``python WORDS``."""
    if words[0].endswith(NODE):
        from p2p.main import main as node

        forked._say([sys.executable, *words])
        return node(words[1:])
    if words[:2] == ["-m", "p2p"]:
        from p2p.cli.main import main as order

        _exit(order(words[2:]))
    sys.path.insert(0, "" if words[0] in ("-m", "-c") else os.path.dirname(words[0]))  # noqa: PTH120
    if words[0] == "-m":
        sys.argv = words[1:]
        sys.modules.pop(words[1], None)  # runpy warns about a preloaded module
        runpy.run_module(words[1], run_name="__main__", alter_sys=True)
    elif words[0] == "-c":
        sys.argv = ["-c", *words[2:]]
        exec(words[1], {"__name__": "__main__"})
    else:
        sys.argv = words
        runpy.run_path(words[0], run_name="__main__")
        if words[0].endswith("/repl.py"):
            _exit(0)
    return 0


def _preload() -> None:
    from p2p.cli import app, direct

    for module in (*PRELOADED, *(app.COMMANDS[name].module for name in COMMANDS if name not in direct.COMMANDS)):
        importlib.import_module(module)
    for name in direct.COMMANDS:
        direct.function_of(name)


def _exit(code: int) -> NoReturn:
    """Exits without the teardown of the interpreter, which would copy all of the server's memory."""
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
    os._exit(code)


def main() -> int:
    until = ProcessHandle(int(sys.argv[2]))
    listener = forked.listen(sys.argv[1])
    if listener is None:
        return 0
    _set_back()
    _sicken()
    _take_time()
    _preload()
    gc.freeze()
    words = _serve(listener, until)
    return 0 if words is None else _run(words)


if __name__ == "__main__":
    sys.exit(main())
