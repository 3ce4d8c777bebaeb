"""Real programs under the real loop and leader, with a limit of seconds instead of a minute."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from p2p.loops.hang_watch import HangWatchLoop
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.inspection import python_stack
from tests.lab import packages
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.p2p.worker.hangs import programs

pytestmark = pytest.mark.system


class Site:
    """Two nodes and a leader. The second node runs only the second member of gangs."""

    def __init__(self, folder: Path, server_port: int) -> None:
        self.leader = LeaderWithWorkers(str(folder / "state.db"))
        self._folder, self._server_port = folder, server_port
        self._jobs: dict[str, dict[Any, LocalJob]] = {"n0": {}, "n1": {}}
        self._loops: list[HangWatchLoop] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        self.outcomes: dict[str, str] = {}

    async def run(self, names: list[str], least_seconds: float) -> dict[str, str]:
        """Returns for each program why it was restarted, its warning, or "" if it got neither in twice its limit."""
        for name in names:
            self._start(name)
        self._loops = [
            HangWatchLoop(self._worker(n), NodeGpuReading, _ignore, least_seconds=least_seconds) for n in self._jobs
        ]
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(loop.run()) for loop in self._loops]
            with suppress(TimeoutError):
                async with asyncio.timeout(HUNG * least_seconds):
                    while waiting := set(names) - self.outcomes.keys():
                        await asyncio.sleep(least_seconds / 20)
                        for name in waiting - self.outcomes.keys():
                            self._look(name)
            for task in tasks:
                task.cancel()
        return self.outcomes

    def _start(self, name: str) -> None:
        nodes = list(self._jobs)[: 1 + ("gang" in name)]
        self.leader.submit(name, spec=json.dumps({"command": [name], "on_hang": "restart"}).encode())
        self.leader.give(name, *nodes)
        python = packages.ENVIRONMENTS / Path(packages.frameworks()).name / "bin/python" if "torch" in name else None
        env = {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(free_port()), "WORLD_SIZE": str(len(nodes))}
        env |= {"SERVER_PORT": str(self._server_port), "OMP_NUM_THREADS": "1", "PATH": os.environ["PATH"]}
        for rank, node in enumerate(nodes):
            (folder := self._folder / f"{name}.{rank}").mkdir()
            with (folder / "stdout").open("wb") as out, (folder / "stderr").open("wb") as errors:
                command = [python or sys.executable, "-P", programs.__file__, name]
                process = subprocess.Popen(
                    command,
                    cwd=folder,
                    env={**env, "RANK": str(rank)},
                    stdout=out,
                    stderr=errors,
                    start_new_session=True,
                )
            self.processes.append(process)
            spec = ClaimedSpec({"rank": rank, "members": nodes})
            self._jobs[node][name, 1] = LocalJob(id=name, attempt=1, spec=spec, directory=str(folder), pid=process.pid)

    def _worker(self, node: str) -> Any:
        async def kill(job: LocalJob, reason: str, error: str) -> None:
            self._finish(job.id, f"{reason}: {error}")

        return SimpleNamespace(
            allocations=SimpleNamespace(jobs=self._jobs[node], node=node),
            runner=SimpleNamespace(runner_pid=None),
            dispatcher=SimpleNamespace(report_hangs=self.leader.dispatcher.hangs.receive),
            kill_attempt=kill,
        )

    def _look(self, name: str) -> None:
        members = [loop._attempts[name, 1] for loop in self._loops if (name, 1) in loop._attempts]
        if not members or any(len(member.inquiry._earlier) < 4 for member in members):
            return
        for member in members:
            (member.job.folder / "go").touch()
        inquiry = members[0].inquiry
        is_late = time.monotonic() - inquiry.rhythm.progress_at > 2 * inquiry.limit_seconds
        is_judged = name == "paused" or any(member.inquiry._work for member in members)
        if warning := self.leader.dispatcher.leases.by_job[name].hang_warning:
            if "being restarted" not in warning:
                self._finish(name, warning)
        elif is_late and is_judged and name in programs.HEALTHY:
            self._finish(name, "")

    def _finish(self, name: str, outcome: str) -> None:
        self.outcomes.setdefault(name, outcome)
        for jobs in self._jobs.values():
            if (job := jobs.pop((name, 1), None)) and job.pid:
                os.killpg(job.pid, signal.SIGKILL)


async def _ignore(*_: object) -> None:
    pass


async def _serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(ConnectionError), closing(writer):
        if await reader.read(100) == b"trickle":
            while not reader.at_eof():
                writer.write(b"x")
                await writer.drain()
                await asyncio.sleep(0.5)
        await reader.read()  # any other request gets no response


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    server = await asyncio.start_server(_serve, "127.0.0.1", port := free_port())
    local_server = await asyncio.start_unix_server(_serve, f"\0hangs-{port}")
    site = Site(tmp_path, port)
    await site.leader.dispatcher.begin_term()
    yield site
    for process in site.processes:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    server.close()
    local_server.close()
    site.leader.close()


SHORT = ["evaluation_in_python", "long_wait_with_a_timeout", "reduction_that_only_reads", "spinning", "deadlocked"]
WAITS = [
    name
    for name in (*programs.HEALTHY, *programs.HUNG)
    if name.startswith(("curl", "library", "thread_waits", "deadlocked_"))
]
ALL = [*programs.HEALTHY, *programs.HUNG, *programs.UNCLEAR]
PARTS = 4  # so that the busy programs do not starve the machine
EVIDENCE = {
    "spinning": "in spin spins without changing its memory",
    "deadlocked": "in deadlock waits for a lock",
    "long_wait_with_a_timeout": "It is not restarted, because it waits for a timer",
    "blocked_on_a_socket": "It is not restarted, because it may be waiting for something outside the job",
    "curl_waits_for_a_paused_server": "It is not restarted, because `curl -s http://127.0.0.1:",
    "torch_gang_rank_1_spins": "rank 1 on n1 is not in the collective",
    "torch_gang_rank_0_is_deadlocked": "rank 0 on n0 is not in the collective",
    "torch_gang_rank_0_spins_before_backward": "rank 0 on n0 is not in the collective",
}


@pytest.mark.wall_clock
@pytest.mark.parametrize(
    ("names", "least_seconds"),
    [
        pytest.param(SHORT, 2.0, id="short"),
        pytest.param(WAITS, 2.0, id="waits"),
        *(
            pytest.param(ALL[n::PARTS], 6.0, id=f"part {n}", marks=pytest.mark.campaign("libraries"))
            for n in range(PARTS)
        ),
    ],
)
async def test_only_hung_programs_are_restarted(site: Site, names: list[str], least_seconds: float) -> None:
    outcomes = await site.run(names, least_seconds)
    print(*(f"{name}: {outcome}" for name, outcome in outcomes.items()), sep="\n")
    assert outcomes.keys() == set(names)
    restarted = {name for name, outcome in outcomes.items() if outcome.startswith("hung: ")}
    assert restarted == programs.HUNG.keys() & set(names)
    assert all(EVIDENCE.get(name, "") in outcome for name, outcome in outcomes.items())


@pytest.mark.wall_clock
async def test_hang_is_only_reported_without_permission_to_read_stacks(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def denied(*_: object, **__: object) -> str:
        return "Permission Denied: Try running again with elevated permissions"

    monkeypatch.setattr(python_stack, "_dump", denied)
    outcomes = await site.run(["deadlocked"], 1.0)
    assert "It is not restarted, because this node may not read the memory of its jobs" in outcomes["deadlocked"]
