"""The main process of an attempt with an image: has the engine create the container, and stands in for its command.

It passes SIGTERM on to the command, and SIGUSR1 as SIGTERM to the container's other processes. It exits with the
command's status. Its argument is a `ContainerPlan` as JSON. The job's variables arrive with a prefix, so that they
affect neither this process nor the engine, and the unprefixed variables are the engine's.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import stat
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple

from p2p.runner.confinement import restriction
from p2p.runner.confinement.policy import ConfinementPolicy
from p2p.runner.containers import mount_points
from p2p.runner.containers import record as records
from p2p.runner.containers.channel import TERM_MAIN, TERM_OTHERS, address
from p2p.runner.containers.record import Record
from p2p.runner.json_lines import JsonLinesChannel
from p2p.runner.leftovers.record import STOPPED
from p2p.runner.linux import processes
from p2p.system.exit_codes import NOT_RUNNABLE

# The runner asks for the signal N of a cancellation with SIGRTMIN + N.
_CHOSEN = range(signal.SIGRTMIN + 1, signal.SIGRTMIN + signal.SIGTERM + 1)
PREFIX = "P2P_FOR_IMAGE_"
ENGINE_SECONDS = 60.0  # for the engine to remove the container after its last process
MOST_OUTPUT_BYTES = 2_000  # of the engine's client, in an error


class ContainerPlan(NamedTuple):
    record: str  # its name without the suffix is also that of the container and of the socket
    run: list[str]  # the engine's command that runs the init
    remove: list[str]
    cwd: str
    uid: int
    gid: int
    own: list[str]  # folders to give to that user, if it is not this process's
    stdin: str = ""  # a file to open instead of passing on this process's standard input
    images_home: bool = False  # whether the image's own home may be used
    has_memory_limit: bool = False
    signal_group: bool = False
    leftover_seconds: float = 0.0  # between SIGTERM and SIGKILL, for processes that outlive the command
    is_job: bool = False  # and not a side command, so its background work may finish
    prints_failure: bool = False  # instead of leaving it to the runner
    mounts: Sequence[Sequence[str]] = ()  # sources and targets, if some of the sources are inside `folder`
    folder: str = ""
    stop_signal: int = signal.SIGTERM  # what the processes get in place of SIGTERM when the job is stopped
    has_entrypoint: bool = False
    searched: Sequence[str] = ()  # these four are for `unkept.report`
    kept: Sequence[str] = ()
    rescue: str = ""
    copies_unkept: bool = False
    confinement: ConfinementPolicy | None = None  # this and the rest: see `p2p.features.containers.confined`
    proof: str = ""  # a mount point that only this container has
    unmasked: Mapping[str, str | None] = {}  # the image's own values of variables that the init does not get


def main() -> int:
    processes.set_name(records.KEEPER_NAME)
    plan = ContainerPlan(**json.loads(sys.argv[1]))
    try:
        code = ContainerKeeper(plan).run(sys.argv[2:])
    except OSError as error:
        sys.stderr.write(f"cannot start the container: {error}\n")
        return NOT_RUNNABLE
    if code < 0:
        processes.die_of(-code)
    return code


class ContainerKeeper:
    def __init__(self, plan: ContainerPlan) -> None:
        self._plan, self._path = plan, Path(plan.record)
        self._engine_env = {name: value for name, value in os.environ.items() if not name.startswith("P2P_")}
        stored = {name: value for name, value in self._engine_env.items() if not name.lower().endswith("_proxy")}
        self._record = Record(processes.boot_id(), _identity(os.getpid()) or [], plan.remove, stored)
        self._signals = processes.listen_for_signals(signal.SIGCHLD, signal.SIGTERM, signal.SIGUSR1, *_CHOSEN)

    def run(self, command: list[str]) -> int:
        """Returns the exit code, or the negative number of a signal."""
        plan = self._plan
        streams = [_open_stdin(plan), 1, 2]
        _hand_over(plan)
        records.create(self._path, self._record)
        with socket.socket(socket.AF_UNIX) as listener, tempfile.TemporaryFile(dir=self._path.parent) as output:
            listener.bind(address(self._path.stem))
            listener.listen()
            with ExitStack() as mounting:
                if plan.uid == os.getuid():
                    mount_points.create(plan.mounts, plan.folder)
                else:
                    mounting.enter_context(mount_points.pinned(plan.mounts, plan.folder, plan.gid))
                client = self._start_client(output.fileno())
                init = self._accept(listener, client)
                listener.close()
                if isinstance(init, JsonLinesChannel):
                    mounting.close()
                outcome = self._attend(init, command, streams) if isinstance(init, JsonLinesChannel) else init
                with suppress(subprocess.TimeoutExpired):
                    client.wait(ENGINE_SECONDS)
            if "code" not in outcome:
                outcome = self._engine_failed(client.returncode, output.fileno())
        if outcome.get("failure") and plan.prints_failure:
            sys.stderr.write(f"{outcome['failure']}\n")
        if outcome.get("cut_short") and plan.prints_failure:  # its arguments may have a part of a secret
            sys.stderr.write(f"{STOPPED}{outcome['cut_short'].split()[0]}\n")
        noted = {name: outcome[name] for name in ("failure", "usage", "out_of_memory", "cut_short") if name in outcome}
        self._note(**noted, removed=client.returncode == 0)
        return int(outcome["code"])

    def _start_client(self, output: int) -> subprocess.Popen[bytes]:
        """The client has its own session and no mark of the job. The runner therefore does not kill it, and it removes
        the container even if this process is killed."""
        return subprocess.Popen(
            self._plan.run,
            env=self._engine_env,
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            # Apptainer, which has nothing to remove, passes its limits on.
            preexec_fn=restriction.mark if self._plan.confinement and not self._plan.remove else None,  # noqa: PLW1509
        )

    def _accept(self, listener: socket.socket, client: subprocess.Popen[bytes]) -> JsonLinesChannel | dict[str, Any]:
        """Waits for the init. Returns an outcome instead if the job is stopped or the engine fails."""
        while client.poll() is None:
            ready = select.select([listener.fileno(), self._signals], [], [])[0]
            if self._signals in ready and {signal.SIGTERM, *_CHOSEN}.intersection(os.read(self._signals, 4096)):
                return {"code": -signal.SIGTERM}
            if listener.fileno() in ready:
                init = JsonLinesChannel(listener.accept()[0])
                if self._is_init(init.peer):
                    return init
                init.socket.close()  # any user of this machine can connect
        return {}

    def _is_init(self, peer: processes.Peer) -> bool:
        plan = self._plan
        if peer.uid != plan.uid or not peer.pid:
            return False
        if peer.is_confined and not _has_mount(peer.pid, plan.proof):  # it is another member's job
            return False
        return plan.uid == os.getuid() or mount_points.are_made(peer.pid, plan.mounts, plan.folder)

    def _attend(self, init: JsonLinesChannel, command: list[str], streams: list[int]) -> dict[str, Any]:
        """Sends the command, passes signals on, and returns the outcome. It is empty if the init was killed."""
        plan = self._plan
        env = {name.removeprefix(PREFIX): value for name, value in os.environ.items() if name.startswith("P2P_")}
        self._note(init=_identity(init.peer.pid))
        with init.socket:
            socket.send_fds(init.socket, [b"\0"], streams)
            init.send({**plan._asdict(), "command": command, "env": env})
            while True:
                ready = [] if init.has_message else select.select([init.socket.fileno(), self._signals], [], [])[0]
                if self._signals in ready:
                    self._pass_on(os.read(self._signals, 4096), init)
                    continue
                message: dict[str, Any] = init.receive() or {}
                if "pid" not in message:
                    return message
                started = processes.read_stat(int(message["pid"]))
                if started is not None and started.parent == init.peer.pid:  # the image may have changed the init
                    self._note(main_pid=started.pid)

    def _pass_on(self, numbers: bytes, init: JsonLinesChannel) -> None:
        for number in set(numbers).intersection(_CHOSEN):
            init.send(number - signal.SIGRTMIN)
        if signal.SIGTERM in numbers:
            init.send(TERM_MAIN)
        if signal.SIGUSR1 in numbers or (signal.SIGTERM in numbers and self._plan.signal_group):
            init.send(TERM_OTHERS)

    def _engine_failed(self, code: int | None, output: int) -> dict[str, Any]:
        start = max(os.fstat(output).st_size - MOST_OUTPUT_BYTES, 0)
        said = os.pread(output, MOST_OUTPUT_BYTES, start).decode(errors="replace").strip() or f"exit code {code}"
        engine = Path(self._plan.run[0]).name
        if self._record.init is None:
            return {"failure": f"{engine} cannot start the container: {said}", "code": NOT_RUNNABLE}
        sys.stderr.write(f"the container was killed from outside the job; {engine} reported: {said}\n")
        return {"code": -signal.SIGKILL}

    def _note(self, **changes: Any) -> None:
        self._record = self._record._replace(**changes)
        with suppress(OSError):  # on a full disk, the first record still suffices to remove the container
            records.update(self._path, self._record)


def _has_mount(pid: int, point: str) -> bool:
    with suppress(OSError):
        lines = Path(f"/proc/{pid}/mountinfo").read_bytes().splitlines()
        return any(line.split()[4] == point.encode() for line in lines)
    return False


def _identity(pid: int) -> list[int] | None:
    found = processes.read_stat(pid)
    return None if found is None else [found.pid, found.start]


def _open_stdin(plan: ContainerPlan) -> int:
    """The job's user may have replaced the file with a link to one of root's."""
    if not plan.stdin:
        return 0
    handle = os.open(plan.stdin, os.O_RDONLY | os.O_NOFOLLOW)
    if os.fstat(handle).st_uid != plan.uid:
        raise PermissionError(f"{plan.stdin} does not belong to the job's user")
    return handle


def _hand_over(plan: ContainerPlan) -> None:
    """Gives the job's user its folders, and its logs so that it can open ``/dev/stderr``. Follows no link."""
    if plan.uid == os.getuid():
        return
    for folder in reversed(plan.own):
        handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        os.fchown(handle, plan.uid, plan.gid)
        os.close(handle)
    for handle in (1, 2):
        status = os.fstat(handle)
        if stat.S_ISFIFO(status.st_mode) or (stat.S_ISREG(status.st_mode) and status.st_nlink == 1):
            os.fchown(handle, plan.uid, plan.gid)
