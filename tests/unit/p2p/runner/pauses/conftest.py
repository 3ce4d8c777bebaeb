"""Real jobs of a real runner, and the ways to pause them."""

from __future__ import annotations

import asyncio
import os
import secrets
import sys
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest

from p2p.runner.linux import groups, processes
from p2p.snapshots import pausing
from p2p.snapshots.pausing import Pauser
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.inspection.processes import members
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.pauses import local_pauser
from tests.support.platforms.programs import lack
from tests.unit.p2p.runner.altered import altered

RUNNER, FREEZER = WAYS = ("runner", "freezer")
LOCAL = "local"  # the test's process traces, so that a test can patch the tracer
YAMA = Path("/proc/sys/kernel/yama/ptrace_scope")
# The freezer needs no controller, and a machine with hybrid cgroups has none.
WITHOUT_CONTROLLERS = """
from p2p.runner.linux import groups
write = groups._write
groups._parent = lambda mount, own: Path({parent!r})
groups._enable_memory = lambda path: None
groups._write = lambda path, text: None if path.name.startswith("memory.") else write(path, text)
"""


def python(program):
    return [sys.executable, "-I", "-S", "-u", "-c", program]


async def until(holds):
    """For states of processes, which nothing announces."""
    return await asyncio.to_thread(wait_until, holds, every=0.005)


class Job:
    """Its program prints the pid that the test pauses, and can wait for a line from the pipe ``gate``."""

    def __init__(self, node, way):
        self.node, self.way = node, way
        self.spec = node.spec("job", "true")
        self.local = LocalJob(id="job", attempt=1, spec=ClaimedSpec({}), directory=self.spec.directory)
        self.pauser = local_pauser(self.local) if way == LOCAL else Pauser(self.local, node.client)
        self.folder = Path(self.spec.directory)
        self.folder.mkdir(parents=True)
        os.mkfifo(self.folder / "gate")
        self.gate = os.open(self.folder / "gate", os.O_RDWR)

    async def start(self, *argv, **fields):
        fields |= {"memory_limit_mb": 1_000} if self.way == FREEZER else {}
        await self.node.start("job", *argv, **fields)
        self.local.pid = (await self.node.reported("job", "running")).pid
        self.pid = int((await until(lambda: [line for line in self.lines if line.isdigit()]))[0])
        if self.way == FREEZER:
            await until(lambda: groups.is_of(groups.membership(self.pid), "job", 1))

    @property
    def lines(self):
        return self.node.stream(self.spec).decode().splitlines()

    @property
    def state(self):
        return processes.read_stat(self.pid).state

    def processes(self):
        return [stat for stat, _ in members({self.local.pid: self.local.key}, self.node.client.runner_pid)]

    @asynccontextmanager
    async def paused(self, stats=None):
        with ExitStack() as stack:
            context = self.pauser.paused([processes.read_stat(self.pid)] if stats is None else stats)
            try:
                yield await asyncio.to_thread(stack.enter_context, context)
            finally:
                await asyncio.to_thread(stack.close)

    async def pause_often(self, times=10, *, whole=False):
        for _ in range(times):
            async with self.paused(self.processes() if whole else None) as pause:
                assert self.pid in pause.pids and pause.is_on() and not pause.obstacle, pause

    async def finish(self):
        """Opens the gate, and returns the exit code and the lines after the pid."""
        os.write(self.gate, b"\n")
        report = await self.node.exited("job")
        return report.exit_code, self.lines[self.lines.index(str(self.pid)) + 1 :]


@pytest.fixture(autouse=True)
def long_limit(monkeypatch):
    """A busy machine must not end a pause."""
    monkeypatch.setattr(pausing, "LIMIT_SECONDS", 10 * HUNG)
    monkeypatch.setattr(pausing, "STOP_SHARE", 0.1)


@pytest.fixture
def cgroup():
    try:
        (folder := groups._where()[1] / f"p2p-test-{secrets.token_hex(4)}").mkdir()
    except (groups.UnusableCgroups, OSError) as error:
        lack(f"this test needs a writable cgroup v2: {error}")
    yield folder
    (folder / "cgroup.kill").write_text("1")
    wait_until(lambda: "populated 0" in (folder / "cgroup.events").read_text(), every=0.005)
    for path, _, _ in os.walk(folder, topdown=False):
        Path(path).rmdir()


@pytest.fixture(params=WAYS)
def way(request):
    if request.param == LOCAL and YAMA.exists() and YAMA.read_text() != "0\n" and os.geteuid() != 0:
        pytest.skip("Yama lets only an ancestor trace a process")
    return request.param


@pytest.fixture
def runner(request, node, way):
    if way != FREEZER:
        yield
        return
    with altered(node.directory, WITHOUT_CONTROLLERS.format(parent=str(request.getfixturevalue("cgroup")))):
        yield


@pytest.fixture
async def job(node, runner, way):
    await node.connect()
    job = Job(node, way)
    yield job
    os.close(job.gate)
    if node.client.connected and job.local.pid is not None:
        await node.client.kill("job", 1, reason="cancelled", error="")
        await node.exited("job")
