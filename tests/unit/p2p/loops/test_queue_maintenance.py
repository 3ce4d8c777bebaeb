"""Queue maintenance runs frequently while jobs wait for their start time, and rarely otherwise."""

from __future__ import annotations

import weakref
from types import SimpleNamespace

from config.settings import QueueSettings
from coordination.leader.core import LeaderHooks
from coordination.leader.permissions.job_secrets import NoSecrets
from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fair_share import FairShares
from coordination.scheduling.fit import need_of
from coordination.scheduling.planner import Planner
from coordination.scheduling.scoring import RoomScoring
from p2p.loops.queue_maintenance import FORGET_SECONDS, IDLE_SECONDS, WAITING_SECONDS, QueueMaintenanceLoop
from tests.unit.coordination.scheduling.placing import node


class FakeDispatcher:
    leads, anything_waits, now_ms = True, False, 1_000_000

    def __init__(self) -> None:
        self.looks = self.ticks = 0
        self.retention = self.waiting = self.placement = self.operator = self
        self.hooks, self.secrets = LeaderHooks(), NoSecrets

    async def wake_due(self) -> int:
        self.looks += 1
        return 3

    async def tick(self) -> None:
        self.ticks += 1

    async def clear_inactive_workers(self, silent_ms: int) -> int:
        return 1

    async def forget_machines(self, silent_ms: int) -> None: ...

    def pool_nodes(self) -> dict[str, float]:
        return {"running": 0, "restarting": 5, "released": 100}

    async def forget_gone(self, nodes: list[str]) -> None:
        self.forgotten = nodes

    async def prune(self, policy: QueueSettings) -> int:
        return 2

    def mono_ms(self) -> int:
        return self.now_ms


async def test_loop_runs_frequently_only_while_jobs_wait() -> None:
    dispatcher = FakeDispatcher()
    loop = QueueMaintenanceLoop(dispatcher, QueueSettings())  # type: ignore[arg-type]
    await loop.run_once()
    assert loop.interval_seconds == IDLE_SECONDS
    dispatcher.hooks.job_waits[0]()
    assert loop._poke.is_set()  # a job that just failed may be due before the next iteration
    loop._poke.clear()
    dispatcher.waiting.anything_waits = True
    await loop.run_once()
    dispatcher.hooks.job_waits[0]()
    assert not loop._poke.is_set()  # the next iteration is soon, so further failures do not wake the loop
    assert loop.interval_seconds == WAITING_SECONDS
    assert dispatcher.ticks == 1, "about one tick per second, whatever the interval"
    assert loop.stats == {"jobs_woken": 6, "workers_forgotten": 1, "jobs_pruned": 2}
    assert dispatcher.forgotten == ["released"]
    dispatcher.waiting.anything_waits = False
    await loop.run_once()
    assert loop.interval_seconds == IDLE_SECONDS


async def test_follower_does_no_maintenance() -> None:
    dispatcher = FakeDispatcher()
    dispatcher.leads = False
    await QueueMaintenanceLoop(dispatcher, QueueSettings()).run_once()  # type: ignore[arg-type]
    assert dispatcher.looks == dispatcher.ticks == 0


async def test_needs_of_finished_jobs_are_forgotten_and_those_in_use_keep_their_identity() -> None:
    dispatcher, planner = FakeDispatcher(), Planner(Candidates(RoomScoring()), FairShares())
    dispatcher.rounds = SimpleNamespace(planner=planner)
    loop = QueueMaintenanceLoop(dispatcher, QueueSettings())  # type: ignore[arg-type]
    planner.candidates.put(node("a"))
    in_use, finished = need_of('{"files":["new model"]}'), weakref.ref(need_of('{"files":["old model"]}'))
    planner.part_of_all(finished())
    assert planner.candidates.could(finished())
    dispatcher.now_ms += int(FORGET_SECONDS * 1000)
    await loop.run_once()
    assert finished() is None
    assert need_of('{"files":["new model"]}') is in_use
