"""Which processes a pause stops, and what it reports about the others."""

from __future__ import annotations

import fcntl
import math
import os
import pwd
import shutil
import signal
import subprocess
import time

import pytest

from p2p.runner.linux import processes
from p2p.runner.pauses import stopping
from p2p.snapshots import pausing
from p2p.snapshots.pausing import Pause
from p2p.worker.attempt.job_spec import ClaimedSpec
from tests.support.platforms.programs import lack, needs
from tests.unit.p2p.runner import test_confinement
from tests.unit.p2p.runner.altered import altered
from tests.unit.p2p.runner.pauses.conftest import LOCAL, RUNNER, Job, python, until

pytestmark = pytest.mark.system

WAITER = "echo $$; read line < gate"
# Threads and children come and go, and each appends to one file.
BUSY = """
import os, subprocess, threading
log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
def start_threads():
    while True:
        (thread := threading.Thread(target=os.write, args=(log, b"t"))).start()
        thread.join()
def start_children():
    while subprocess.call(["sh", "-c", "exit 7"]) == 7:
        os.write(log, b"c")
    os._exit(1)
for work in (start_threads, start_threads, start_children):
    threading.Thread(target=work, daemon=True).start()
print(os.getpid())
open("gate").readline()
os._exit(0)
"""
# Its child cannot call exec until the pipe ``slow`` is opened.
IN_VFORK = """
import os
os.mkfifo("slow")
print(os.getpid())
child = os.posix_spawn("/bin/true", ["true"], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, "slow", os.O_RDONLY, 0)])
print(os.waitpid(child, 0)[1])
"""


async def test_no_thread_writes_during_a_pause(job):
    await job.start(*python(BUSY))
    log, size = job.folder / "log", 0
    for _ in range(10):
        await until(lambda: log.stat().st_size > size)  # noqa: B023
        async with job.paused() as pause:
            assert job.pid in pause.pids and not pause.obstacle
            size, threads = log.stat().st_size, processes.live_threads(job.pid)
            await job.node.client.sample()  # lets other processes run
            assert (log.stat().st_size, processes.live_threads(job.pid), pause.is_on()) == (size, threads, True)
        assert not pause.is_on()
    assert await job.finish() == (0, [])


async def test_only_the_requested_process_is_paused(job):
    await job.start("sh", "-c", "(read line < gate; echo child) & echo $$; wait; echo parent")
    async with job.paused() as pause:
        os.write(job.gate, b"\n")
        await until(lambda: job.lines[1:] == ["child"])
        assert pause.pids == {job.pid} and pause.is_on()
    assert await job.finish() == (0, ["child", "parent"])


@pytest.mark.parametrize("way", [LOCAL], indirect=True)
async def test_child_that_is_created_while_its_parent_is_being_stopped_is_paused(job, monkeypatch):
    children = stopping._children

    def forking_afterwards(pid):
        found = children(pid)
        if len(job.lines) == 1:
            os.write(job.gate, b"\n")
            while len(job.lines) == 1:
                os.sched_yield()
        return found

    monkeypatch.setattr(stopping, "_children", forking_afterwards)
    await job.start("sh", "-c", f"{WAITER}; sleep 1000 & echo $!; wait")
    async with job.paused() as pause:
        assert pause.pids == set(map(int, job.lines))


async def test_parent_in_vfork_is_paused_with_its_child(job):
    await job.start(*python(IN_VFORK))
    child = await until(lambda: stopping.vfork_child(job.pid, job.pid))
    async with job.paused() as pause:
        assert (pause.pids, pause.obstacle) == ({job.pid, child}, "")
    (job.folder / "slow").write_text("")
    assert await job.finish() == (0, ["0"])


@pytest.mark.parametrize("way", [LOCAL], indirect=True)
async def test_process_that_is_stuck_in_the_kernel_is_an_obstacle_and_continues(job, monkeypatch):
    await job.start(*python(IN_VFORK))
    await until(lambda: stopping.vfork_child(job.pid, job.pid))
    monkeypatch.setattr(stopping, "_WAITS_FOR_VFORK", ())  # now it looks like any thread in state D
    monkeypatch.setattr(pausing, "STOP_SHARE", 0.0)
    async with job.paused() as pause:
        assert (pause.pids, pause.obstacle, pause.is_on()) == (set(), stopping.BUSY, False)
    (job.folder / "slow").write_text("")
    assert await job.finish() == (0, ["0"])


async def test_process_whose_main_thread_has_exited_is_paused(job):
    program = """
import ctypes, os, threading
print(os.getpid())
open("gate").readline()
threading.Thread(target=lambda: (open("gate").readline(), os._exit(3))).start()
ctypes.CDLL(None).pthread_exit(None)
"""
    await job.start(*python(program))
    os.write(job.gate, b"\n")  # only now, because a main thread that has exited cannot be moved to the job's cgroup
    await until(lambda: job.state == "Z")
    await job.pause_often(1)
    assert await job.finish() == (3, [])


@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_exec_in_a_second_thread_does_not_block_a_pause(job, tmp_path):
    (source := tmp_path / "again.c").write_text(
        "#include <pthread.h>\n#include <unistd.h>\n"
        'void *again(void *path) { if (access("done", F_OK)) execl(path, path, NULL); _exit(5); }\n'
        "int main(int count, char **words) { pthread_t thread; pthread_create(&thread, 0, again, *words); pause(); }\n"
    )
    subprocess.run([needs("gcc"), "-pthread", "-o", tmp_path / "again", source], check=True)
    await job.start("sh", "-c", f"echo $$; exec {tmp_path}/again")
    await job.pause_often(20)
    (job.folder / "done").touch()
    assert await job.finish() == (5, [])


async def test_zombies_and_reused_pids_are_neither_paused_nor_obstacles(job):
    await job.start(*python("import os\nif not os.fork(): os._exit(0)\nprint(os.getpid()); open('gate').readline()"))
    (zombie,) = await until(lambda: [stat for stat in job.processes() if not stat.alive])
    stat = processes.read_stat(job.pid)
    async with job.paused([zombie, stat._replace(start=stat.start - 1)]) as pause:
        assert (pause.pids, pause.obstacle, pause.is_on()) == (set(), "", False)


async def test_parent_gets_the_status_of_a_process_that_is_killed_during_a_pause(job):
    await job.start("sh", "-c", f"sh -c '{WAITER}'; echo status $?; read line < gate")
    async with job.paused():
        os.kill(job.pid, signal.SIGKILL)
        await until(lambda: job.lines[1:])
    assert await job.finish() == (0, ["status 137"])


@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_time_of_a_pause_is_noted_unless_the_job_may_not_be_paused(job):
    await job.start("sh", "-c", WAITER)
    allowed, job.local.spec = job.local.spec, ClaimedSpec({})
    object.__setattr__(job.local.spec, "may_be_paused", False)
    async with job.paused() as pause:
        assert pause == Pause(obstacle=pausing.NOT_ALLOWED) and job.state != "t"
    assert job.local.paused_at == -math.inf
    job.local.spec = allowed
    async with job.paused():
        assert job.local.pausing.locked() and job.local.paused_at > -math.inf
        during = time.monotonic()
    assert job.local.paused_at >= during


@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_runner_traces_a_confined_job(job):
    await job.start("sh", "-c", WAITER, confinement=test_confinement.policy_of(job.spec))
    async with job.paused() as pause:
        assert pause.is_on()
        assert processes.tracer_of(job.pid) in processes.live_threads(job.node.client.runner_pid)
    assert await job.finish() == (0, [])


WITHOUT_CAP_SYS_PTRACE = """
import ctypes
libc = ctypes.CDLL(None)
header, sets = (ctypes.c_uint32 * 2)(0x20080522, 0), (ctypes.c_uint32 * 6)()
assert libc.capget(header, sets) == 0
sets[0] &= ~(1 << 19)
assert libc.capset(header, sets) == 0
"""


async def test_root_without_the_capability_pauses_a_job_of_another_user(node):
    if os.geteuid() != 0:
        lack("running a job as another user needs root")
    user = pwd.getpwnam("nobody")
    with altered(node.directory, WITHOUT_CAP_SYS_PTRACE):
        await node.connect()
        job = Job(node, RUNNER)
        become = f"setpriv --reuid={user.pw_uid} --regid={user.pw_gid} --clear-groups"
        await job.start("sh", "-c", f"exec {become} sh -c 'echo $$; read line' < gate")
        await job.pause_often(2)
        assert await job.finish() == (0, [])
        os.close(job.gate)


@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_process_that_hangs_in_exec_is_an_obstacle_and_does_not_block_the_tracer(job, monkeypatch, tmp_path):
    """A lease on its interpreter stands in for a network disk that hangs."""
    shell, script = tmp_path / "sh", tmp_path / "script"
    shutil.copy("/bin/sh", shell)
    script.write_text(f"#!{shell}\necho started\n")
    script.chmod(0o755)
    monkeypatch.setattr(pausing, "STOP_SHARE", 0.0)
    with shell.open("rb") as leased:
        fcntl.fcntl(leased, fcntl.F_SETSIG, signal.SIGURG)  # which is ignored
        fcntl.fcntl(leased, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        with pytest.raises(BlockingIOError):  # unless a writer has asked first, Linux wakes the reader at every tick
            os.open(shell, os.O_WRONLY | os.O_NONBLOCK)
        await job.start("sh", "-c", f"echo $$; exec {script}")
        await until(lambda: job.state == "S")
        async with job.paused() as pause:
            assert (pause.pids, pause.obstacle, job.lines[1:]) == (set(), stopping.BUSY, [])
    assert await job.finish() == (0, ["started"])
