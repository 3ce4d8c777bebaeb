"""A pause does not cut a write to a pipe or socket."""

from __future__ import annotations

import os
import signal

import pytest

from p2p.runner.linux import processes
from p2p.runner.pauses import writes
from tests.unit.p2p.runner.pauses.conftest import FREEZER, LOCAL, RUNNER, python, until
from tests.unit.p2p.runner.pauses.test_invisible import on_x86

pytestmark = pytest.mark.system

# One call writes more than the channel holds. The child reads when the gate opens.
WRITER = """
import os, random, signal, socket
data = random.randbytes(3_000_000)
parts = [data[:10], b"", data[10:2_000_000], data[2_000_000:]]
reading, writing = os.pipe() if {call!r}.startswith("os.") else (end.detach() for end in socket.socketpair())
if not os.fork():
    os.close(writing)
    open("gate").readline()
    os._exit({reads} and open(reading, "rb").read() != data)
os.close(reading)
signal.signal(signal.SIGUSR1, lambda *_: None)
sock = socket.socket(fileno=writing) if {call!r}.startswith("sock.") else None
print(os.getpid())
print("whole" if {call} == len(data) else "short")
os.close(writing)
print(os.wait()[1], flush=True)
os._exit(0)
"""
CALLS = ["os.write(writing, data)", "os.writev(writing, parts)", "sock.send(data)", "sock.sendmsg(parts)"]
WHOLE = (0, ["whole", "0"])


async def start_writer(job, call=CALLS[0], *, reads=True):
    await job.start(*python(WRITER.format(call=call, reads=reads)))
    await until(lambda: writes.is_writing(job.pid))


async def pause_and_continue(job):
    await job.pause_often(1)
    await until(lambda: writes.is_writing(job.pid) or job.lines[1:])


@on_x86
@pytest.mark.parametrize("call", CALLS)
async def test_waiting_write_is_whole_after_pauses(job, call):
    await start_writer(job, call)
    await job.pause_often(3)
    assert await job.finish() == WHOLE


@on_x86
@pytest.mark.parametrize("way", [FREEZER], indirect=True)
async def test_write_that_starts_after_the_freezer_has_looked_is_whole(job, monkeypatch):
    await start_writer(job)
    monkeypatch.setattr(writes, "is_writing", lambda pid: False)
    await job.pause_often(3)
    assert await job.finish() == WHOLE


@on_x86
@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_write_that_completes_during_a_later_pause_does_not_return_until_its_end(job):
    await start_writer(job)
    await pause_and_continue(job)
    async with job.paused() as pause:
        os.write(job.gate, b"\n")
        await until(lambda: job.state == "t" and f"wchar: {3_000_000 + len(str(job.pid)) + 1}\n" in io_of(job.pid))
        await job.node.client.sample()  # lets other processes run
        assert pause.is_on() and job.lines[1:] == []
    assert await job.finish() == WHOLE


def io_of(pid):
    with open(f"/proc/{pid}/io") as file:  # noqa: PTH123
        return file.read()


@on_x86
@pytest.mark.parametrize("way", [RUNNER], indirect=True)
@pytest.mark.parametrize(("number", "expected"), [(signal.SIGCHLD, "whole"), (signal.SIGUSR1, "short")])
async def test_only_a_handled_signal_ends_a_continued_write(job, number, expected):
    await start_writer(job)
    await pause_and_continue(job)
    os.kill(job.pid, number)
    assert (await job.finish())[1][0] == expected


@on_x86
@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_job_control_stops_and_continues_a_process_during_a_continued_write(job):
    await start_writer(job)
    await pause_and_continue(job)
    os.kill(job.pid, signal.SIGSTOP)
    await until(lambda: job.state == "T")
    os.kill(job.pid, signal.SIGCONT)
    assert (await job.finish())[1][0] == "short"  # as without a pause


@on_x86
@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_continued_write_ends_when_its_reader_exits(job):
    await start_writer(job, reads=False)
    await pause_and_continue(job)
    assert await job.finish() == (0, ["short", "0"])


@on_x86
@pytest.mark.parametrize("way", [RUNNER], indirect=True)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
async def test_signal_kills_a_process_during_a_continued_write(job, number):
    await start_writer(job)
    await pause_and_continue(job)
    os.kill(job.pid, number)
    assert (await job.node.exited("job")).signal == number
    runner = job.node.client.runner_pid
    await until(lambda: "p2p-pause" not in map(processes.name_of, processes.live_threads(runner)))


@pytest.mark.parametrize("way", [LOCAL], indirect=True)
async def test_writer_is_not_paused_where_its_write_cannot_be_continued(job, monkeypatch):
    monkeypatch.setattr(writes, "CAN_CONTINUE", False)
    await start_writer(job)
    async with job.paused() as pause:
        assert (pause.pids, pause.obstacle) == (set(), writes.WRITING)
    assert await job.finish() == WHOLE


PRINTER = """
import os
print(os.getpid(), file=open("stdout", "a"), flush=True)
while not os.path.exists("enough"):
    print("x" * 20_000)
"""
READER = "import sys, time; print({len(line) for line in sys.stdin if not time.sleep(0.0005)})"


@on_x86
async def test_unbuffered_pipeline_loses_nothing(job):
    await job.start("sh", "-c", '"$0" -Iuc "$1" | "$0" -Ic "$2"', python("")[0], PRINTER, READER)
    for whole in (False, True):
        await job.pause_often(15, whole=whole)
    (job.folder / "enough").touch()
    assert await job.finish() == (0, ["{20001}"])
