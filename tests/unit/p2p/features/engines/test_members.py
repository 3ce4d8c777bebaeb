"""The members of a gang start and stop together. The tests use a fake engine made of shell commands."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import psutil
import pytest

from p2p.features.engines.credentials import meeting_context
from tests.support.nodes import ROOT, wait_until
from tests.support.patience import HUNG
from tests.support.platforms import old_kernel
from tests.support.ports import free_port

pytestmark = pytest.mark.system

ENGINE = """
import os, sys
sys.path.insert(0, {root!r})
from p2p.features.engines import processes
from p2p.features.engines.job import member_of
from p2p.features.engines.join import join
from p2p.features.engines.lead import lead

class Shells:
    title, module, package = "Shells", "none", "none"
    def __init__(self, member):
        self.member = member
    def environment(self, welcome): return {{}}
    def head(self, host): return ["sh", "-c", os.environ["HEAD"]]
    def welcome(self): return {{"address": "there"}} if os.path.exists("head") else None
    def worker(self, welcome, host): return ["sh", "-c", os.environ["WORKER"], "worker", host]
    def all_there(self, welcome): return ["sh", "-c", "until [ -e joined/2 -a -e joined/1 -a -e joined/0 ]; {look}"]
    def driver(self, welcome): return {{"ENGINE": welcome["address"]}}
    def described(self, welcome): return "it is up"
    def clean_up(self): open(f"cleaned.{{self.member.rank}}", "w").close()

processes.WORKERS_SECONDS = float(os.environ.get("WORKERS_SECONDS", processes.WORKERS_SECONDS))
member = member_of(os.environ)
sys.exit(lead(member, Shells(member), sys.argv[1:]) if member.rank == 0 else join(member, Shells(member)))
"""
LOOK = "do sleep 0.05; done"
WAIT = "exec sleep 1000"


class Gang:
    """Three member processes in one folder. Leftover processes are found by their job id."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.port = folder, free_port()
        self.prefix: list[str] = []
        self.key = "the key"
        (folder / "joined").mkdir()
        self.members: list[subprocess.Popen[str]] = []

    def start(self, driver: str, *, head: str = WAIT, worker: str = WAIT, ranks: Iterable[int] = range(3)) -> None:
        for rank in ranks:
            told = {
                **{"P2P_JOB_ID": str(self.folder), "P2P_ATTEMPT": "1", "P2P_NODE_ID": f"n{rank}"},
                **{"P2P_JOB_DIR": str(self.folder), "RANK": str(rank), "WORLD_SIZE": "3"},
                **{"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(self.port), "P2P_GANG_KEY": self.key},
                **{"HEAD": f"touch head; {head}", "WORKER": f"touch joined/$RANK; {worker}"},
            }
            command = [*self.prefix, sys.executable, "-c", ENGINE.format(root=str(ROOT), look=LOOK), "sh", "-c", driver]
            streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
            self.members.append(
                subprocess.Popen(command, cwd=self.folder, env={**os.environ, **told}, **streams)  # type: ignore[call-overload]
            )

    def codes(self) -> list[int]:
        return [member.wait(HUNG) for member in self.members]

    def left(self) -> list[psutil.Process]:
        found = []
        for process in psutil.process_iter():
            try:
                mine = process.environ().get("P2P_JOB_ID") == str(self.folder)
                found += [process] if mine and process.status() != psutil.STATUS_ZOMBIE else []
            except psutil.Error:
                pass
        return found


@pytest.fixture
def gang(tmp_path: Path) -> Iterator[Gang]:
    gang = Gang(tmp_path)
    yield gang
    for process in gang.left():
        process.kill()
    for member in gang.members:
        member.communicate()


def test_driver_runs_after_all_members_join_and_sets_the_exit_code(gang: Gang) -> None:
    gang.start('echo "found $ENGINE with $(ls joined | wc -l)"; exit 7')
    assert gang.codes() == [7, 0, 0]
    wait_until(lambda: not gang.left())
    assert "found there with 3" in (gang.members[0].stdout or sys.stdin).read()
    assert len(list(gang.folder.glob("cleaned.*"))) == 3


def test_engine_starts_and_stops_without_pidfds(gang: Gang) -> None:
    gang.prefix = old_kernel.command("ENOSYS")
    gang.start("exit 7")
    assert gang.codes() == [7, 0, 0]
    wait_until(lambda: not gang.left())


def test_killing_the_driver_stops_the_engine(gang: Gang) -> None:
    gang.start("touch running; exec sleep 1000")
    wait_until((gang.folder / "running").exists)
    gang.members[0].kill()
    assert gang.codes() == [-signal.SIGKILL, 0, 0]
    wait_until(lambda: not gang.left())


def test_failed_worker_stops_its_member_and_the_driver_on_it(gang: Gang) -> None:
    fails = f"until [ -e running ]; {LOOK}; exit 5"
    gang.start("touch running; exec sleep 1000", worker=f'[ "$RANK" != 0 ] || {{ {fails}; }}; {WAIT}')
    assert gang.codes() == [-signal.SIGTERM, 0, 0]
    assert "Shells exited on this node with code 5" in (gang.members[0].stdout or sys.stdin).read()


def test_driver_may_shut_down_its_engine_and_continue(gang: Gang) -> None:
    ends = f"until [ -e down ]; {LOOK}; exit 0"
    gang.start(f"touch down; until [ -e go ]; {LOOK}; exit 0", head=ends, worker=ends)
    wait_until(lambda: len(gang.left()) == 4)  # three members and the guardian
    (gang.folder / "go").touch()
    assert gang.codes() == [0, 0, 0]


def test_an_engine_that_does_not_start_fails_the_job(gang: Gang) -> None:
    gang.start("touch running", head="exit 3")
    assert gang.members[0].wait(HUNG) == 3
    assert not (gang.folder / "running").exists()


def test_connection_from_another_job_is_rejected(gang: Gang) -> None:
    gang.start("exit 0", ranks=[0])  # rank 0 listens until all members have joined

    def door() -> socket.socket | None:
        try:
            return socket.create_connection(("127.0.0.1", gang.port), timeout=HUNG)
        except ConnectionError:
            return None  # not open yet

    with meeting_context(gang.key, server=False).wrap_socket(wait_until(door)) as connection:
        try:
            connection.sendall(b'["another job", "1"]\n')
            assert connection.recv(100) == b""
        except ConnectionError:
            pass  # closed before our message was read
    gang.start("exit 0", ranks=[1, 2])
    assert gang.codes() == [0, 0, 0]


def test_workers_are_stopped_before_the_head(gang: Gang) -> None:
    def on_sigterm(action: str, ready: str) -> str:
        return f"trap '{action}; exit' TERM; touch {ready}; while :; {LOOK}"

    gang.prefix = ["env", f"WORKERS_SECONDS={HUNG}"]
    gang.start(
        f"until [ -e r -a -e r0 -a -e r1 -a -e r2 ]; {LOOK}",
        head=on_sigterm("echo stopped.* > seen", "r"),
        worker=on_sigterm("sleep 0.2; touch stopped.$RANK", "r$RANK"),
    )
    assert gang.codes() == [0, 0, 0]
    wait_until(lambda: not gang.left())
    assert (gang.folder / "seen").read_text().split() == ["stopped.0", "stopped.1", "stopped.2"]
