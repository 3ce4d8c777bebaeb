"""A pause ends at its limit, when its job is stopped, and when the node or the runner dies or hangs."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import socket
import sys
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager

import psutil
import pytest

from p2p.runner.linux import groups, processes
from p2p.snapshots import pausing
from tests.support.nodes import ROOT
from tests.support.patience import HUNG
from tests.unit.p2p.runner.pauses.conftest import FREEZER, RUNNER, python, until

pytestmark = pytest.mark.system

WAITER = "echo $$; read line < gate; echo resumed"
SHORT_SECONDS = 0.5
# Stands in for a node, which stays in the block of a pause.
PAUSING = """
import math, signal, sys, threading
from pathlib import Path
from types import SimpleNamespace as Stub
from p2p.runner.address import PAUSE_SOCKET_NAME, connect_to
from p2p.runner.linux.processes import read_stat
from p2p.snapshots import pausing

pid, pausing.LIMIT_SECONDS, folder = int(sys.argv[1]), float(sys.argv[2]), sys.argv[3]
spec = Stub(may_be_paused=True, image="")
job = Stub(key=("job", 1), spec=spec, user=None, pausing=threading.Lock(), paused_at=-math.inf)
runner = Stub(is_too_old=False, connect_for_pause=lambda: connect_to(Path(folder), PAUSE_SOCKET_NAME))
while True:
    with pausing.Pauser(job, runner).paused([read_stat(pid)]) as pause:
        if pause.is_on():
            print("paused", flush=True)
            signal.pause()
"""


@asynccontextmanager
async def pausing_node(job, limit_seconds):
    arguments = map(str, (job.pid, limit_seconds, job.node.directory))
    node = await asyncio.create_subprocess_exec(sys.executable, "-c", PAUSING, *arguments, stdout=PIPE, cwd=ROOT)
    try:
        assert await asyncio.wait_for(node.stdout.readline(), HUNG) == b"paused\n"
        yield psutil.Process(node.pid)
    finally:
        if node.returncode is None:
            node.kill()
        await node.wait()


async def test_pause_ends_at_its_limit(job, monkeypatch):
    await job.start("sh", "-c", WAITER)
    monkeypatch.setattr(pausing, "LIMIT_SECONDS", SHORT_SECONDS)
    monkeypatch.setattr(pausing, "STOP_SHARE", 1.0)
    async with job.paused() as pause:
        assert await job.finish() == (0, ["resumed"])
        assert not pause.is_on()


async def test_pause_ends_when_the_node_dies(job):
    await job.start("sh", "-c", WAITER)
    async with pausing_node(job, 10 * HUNG) as node:
        node.kill()
        assert await job.finish() == (0, ["resumed"])


async def test_pause_ends_when_the_node_is_suspended(job):
    await job.start("sh", "-c", WAITER)
    async with pausing_node(job, SHORT_SECONDS) as node:
        node.suspend()
        assert await job.finish() == (0, ["resumed"])


@pytest.mark.parametrize("way", [FREEZER], indirect=True)
async def test_runner_thaws_a_job_whose_node_and_guard_were_killed(job):
    await job.start("sh", "-c", WAITER)
    group = groups.folder_of(groups.membership(job.pid))
    async with pausing_node(job, SHORT_SECONDS) as node:
        for process in (*node.children(), node):
            process.kill()
        assert await job.finish() == (0, ["resumed"])
    await until(lambda: not group.exists())


@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_pause_ends_when_the_runner_dies(job):
    await job.start("sh", "-c", WAITER)
    async with job.paused() as pause:
        await job.node.kill_runner()
        assert not pause.is_on()
        os.write(job.gate, b"\n")
        await job.node.gone(job.pid)
    assert job.lines[1:] == ["resumed"]


@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_pause_ends_when_the_runner_is_suspended(job, monkeypatch):
    await job.start("sh", "-c", WAITER)
    monkeypatch.setattr(pausing, "LIMIT_SECONDS", SHORT_SECONDS)
    monkeypatch.setattr(pausing, "STOP_SHARE", 1.0)
    async with job.paused() as pause:
        if pause.is_on():
            os.kill(job.node.client.runner_pid, signal.SIGSTOP)
        assert await job.finish() == (0, ["resumed"])


@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_runner_that_does_not_respond_is_an_obstacle(job, monkeypatch):
    await job.start("sh", "-c", WAITER)
    monkeypatch.setattr(pausing, "LIMIT_SECONDS", 0.05)
    ours, silent = socket.socketpair()
    monkeypatch.setattr(job.node.client, "connect_for_pause", lambda: ours)
    with silent:
        async with job.paused() as pause:
            assert (pause.pids, pause.obstacle) == (set(), pausing.NO_RESPONSE)


@pytest.mark.parametrize("way", [RUNNER, FREEZER], indirect=True)
async def test_stopped_job_gets_its_signal_during_a_pause(job):
    await job.start("sh", "-c", "trap 'echo saved; exit 3' TERM; sleep 1000 & echo $$; wait")
    async with job.paused() as pause:
        await job.node.client.stop("job", 1, reason="cancelled", grace_seconds=10 * HUNG)
        assert await job.finish() == (3, ["saved"])
        assert not pause.is_on()


async def test_job_is_killed_during_a_pause(job):
    await job.start("sh", "-c", f"sh -c '{WAITER}' & wait")
    async with job.paused(job.processes()):
        await job.node.client.kill("job", 1, reason="cancelled", error="killed")
        assert (await job.node.exited("job")).signal == signal.SIGKILL
        assert processes.read_stat(job.pid) is None


@pytest.mark.parametrize("way", [RUNNER], indirect=True)
async def test_memory_limit_is_enforced_during_a_pause(job):
    """The job is frozen if this machine has memory cgroups, and traced otherwise."""
    hog = python("import signal; open('gate').readline(); held = b'x' * (200 << 20); signal.pause()")
    await job.start("sh", "-c", f"{shlex.join(hog)} & echo $$; wait", memory_limit_mb=60)
    async with job.paused() as pause:
        assert pause.is_on()
        os.write(job.gate, b"\n")
        assert (await job.node.exited("job")).reason == "memory_limit"
