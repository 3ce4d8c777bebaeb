"""A job cannot tell that it was paused."""

from __future__ import annotations

import os
import platform
import shlex
import signal
import threading
from pathlib import Path

import pytest

from p2p.runner.linux import processes
from p2p.runner.pauses import ptrace, restarts
from p2p.runner.pauses.tracer import DEBUGGED
from p2p.snapshots import pausing
from p2p.worker.inspection import processes as inspection
from p2p.worker.inspection import summary
from tests.support.platforms.programs import lack, needs
from tests.unit.p2p.runner.pauses.conftest import FREEZER, LOCAL, RUNNER, python, until

pytestmark = pytest.mark.system

TRAINER = "sh -c 'echo $$; read line < gate; echo trained'"
LAUNCHERS = {
    "job control": f"set -m; {TRAINER}",
    "trap": "trap 'echo continued' CONT; echo $$; read line < gate; echo trained",
    "script": f"script -qec {shlex.quote(TRAINER)} /dev/null",
    "su": f"su root -s /bin/sh -c {shlex.quote(TRAINER)}",
    "runuser": f"/usr/sbin/runuser -u root -- {TRAINER}",
}
on_x86 = pytest.mark.skipif(platform.machine() != "x86_64", reason="calls are restarted only on x86-64")


@pytest.mark.parametrize("way", [RUNNER, FREEZER], indirect=True)
@pytest.mark.parametrize("launcher", LAUNCHERS)
async def test_launcher_sees_no_pause(job, launcher):
    if launcher in ("su", "runuser") and os.geteuid() != 0:
        lack(f"{launcher} needs root")
    await job.start("bash", "-c", f"{LAUNCHERS[launcher]}; echo status $?")
    await job.pause_often(3)
    await job.pause_often(3, whole=True)
    assert await job.finish() == (0, ["trained", "status 0"])


@pytest.mark.parametrize("way", [RUNNER, FREEZER], indirect=True)
async def test_process_under_a_debugger_is_paused_only_by_the_freezer(job, way):
    await job.start(needs("gdb"), "-nx", "-batch", "-ex", "run", "--args", *shlex.split(TRAINER))
    async with job.paused() as pause:
        expected = ({job.pid}, "", True) if way == FREEZER else (set(), DEBUGGED, False)
        assert (pause.pids, pause.obstacle, pause.is_on()) == expected
    code, lines = await job.finish()
    assert (code, lines[0]) == (0, "trained") and "exited normally" in lines[1]


CALLS = """
import ctypes, os, select, threading
libc, gate = ctypes.CDLL(None, use_errno=True), os.open("gate", os.O_RDONLY)
(poll := select.epoll()).register(gate, select.EPOLLIN)
reading, writing = os.pipe()
buffer = ctypes.create_string_buffer(64)
def call(name, *arguments):
    print(name, getattr(libc, name)(*arguments))
print(os.getpid())
"""


async def waits_in(job, *functions):
    def waiting():
        threads = processes.live_threads(job.pid)
        return " ".join(Path(f"/proc/{job.pid}/task/{thread}/wchan").read_text() for thread in threads)

    await until(lambda: all(function in waiting() for function in functions))


async def test_interrupted_calls_keep_their_results(job):
    program = f"""{CALLS}
threading.Thread(target=lambda: os._exit(100 + libc.sleep(1000)), daemon=True).start()
(reader := threading.Thread(target=call, args=("read", reading, buffer, 64))).start()
call("poll", (ctypes.c_int * 2)(gate, select.POLLIN), 1, 1_000_000)
os.write(writing, b"abc")
"""
    await job.start(*python(program))
    await waits_in(job, "nanosleep", "pipe", "poll")
    await job.pause_often(3)
    assert await job.finish() == (0, ["poll 1", "read 3"])


@on_x86
async def test_epoll_wait_without_a_timeout_is_restarted(job):
    await job.start(*python(f"{CALLS}call('epoll_wait', poll.fileno(), buffer, 1, -1)"))
    for _ in range(3):
        await waits_in(job, "poll")
        await job.pause_often(1)
    assert await job.finish() == (0, ["epoll_wait 1"])


@on_x86
@pytest.mark.parametrize("way", [LOCAL], indirect=True)
@pytest.mark.parametrize(("longest_seconds", "restarted"), [(999, 0), (1_000, pausing.MOST_RESTARTS)])
@pytest.mark.parametrize(
    ("call", "function"),
    [
        ("'epoll_wait', poll.fileno(), buffer, 1, 1_000_000", "poll"),
        ("'sigtimedwait', buffer, None, (ctypes.c_long * 2)(1000, 0)", "sigtimedwait"),
    ],
    ids=["epoll_wait", "sigtimedwait"],
)
async def test_pauses_postpone_only_a_short_timeout_and_not_forever(
    job, monkeypatch, call, function, longest_seconds, restarted
):
    monkeypatch.setattr(restarts, "LONGEST_TIMEOUT_SECONDS", longest_seconds)
    await job.start(*python(f"{CALLS}call({call})"))
    for _ in range(restarted + 1):
        await waits_in(job, function)
        await job.pause_often(1)
    await job.node.exited("job")
    assert job.lines[1].endswith(" -1")


COUNTER = """
import os, signal
reading, writing = os.pipe2(0)
os.set_blocking(writing, False)
signal.set_wakeup_fd(writing)
for number in (signal.SIGRTMIN, signal.SIGRTMIN + 1, signal.SIGCONT):
    signal.signal(number, lambda *_: None)
print(os.getpid())
received = b""
while signal.SIGRTMIN + 1 not in received:
    received += os.read(reading, 65536)
open("gate").readline()
os.write(writing, b"\\0")
received += os.read(reading, 65536)
print(received.count(signal.SIGRTMIN), received.count(signal.SIGCONT))
"""


async def test_every_signal_around_a_pause_arrives_once(job):
    await job.start(*python(COUNTER))
    sent, done = [0], threading.Event()

    def send():
        while not done.wait(0.0001) and sent[0] < 2_000:
            os.kill(job.pid, signal.SIGRTMIN)
            sent[0] += 1

    (sender := threading.Thread(target=send)).start()
    try:
        await job.pause_often()
    finally:
        done.set()
        sender.join()
    async with job.paused():
        os.kill(job.pid, signal.SIGRTMIN)
        os.kill(job.pid, signal.SIGRTMIN + 1)
    assert await job.finish() == (0, [f"{sent[0] + 1} 0"])


@pytest.mark.parametrize("way", [LOCAL], indirect=True)
async def test_signal_whose_stop_was_consumed_by_a_wait_is_delivered(job, monkeypatch):
    """The signal arrives between the two requests that stop a thread, and a reaper receives its stop."""
    request = ptrace._request

    def signalling(kind, thread, *arguments):
        if kind == ptrace._INTERRUPT:
            os.kill(thread, signal.SIGRTMIN)
            assert os.WSTOPSIG(os.waitpid(thread, 0)[1]) == signal.SIGRTMIN
        return request(kind, thread, *arguments)

    monkeypatch.setattr(ptrace, "_request", signalling)
    await job.start(*python(COUNTER))
    await job.pause_often(1)
    os.kill(job.pid, signal.SIGRTMIN + 1)
    assert await job.finish() == (0, ["1 0"])


async def test_stopped_process_stays_stopped_and_cannot_be_continued_during_a_pause(job):
    await job.start("sh", "-c", "echo $$; kill -STOP $$; echo continued")
    await until(lambda: job.state == "T")
    await job.pause_often(2)
    await until(lambda: job.state == "T")
    async with job.paused() as pause:
        os.kill(job.pid, signal.SIGCONT)
        await until(lambda: job.state in "tS")
        assert pause.is_on() and job.lines[1:] == []
    assert await job.finish() == (0, ["continued"])


async def test_paused_process_is_not_described_as_stopped(job):
    await job.start("sh", "-c", "echo $$; read line < gate")
    async with job.paused():
        sample = inspection.sample_of(processes.read_stat(job.pid))
    process = inspection.describe(sample, None, depth=0, command="sh", idle=inspection.Idle(), holders=[])
    assert (process.state, summary.says(process)) == ("waits", "is paused for a moment, while its files are copied")
