"""Advertises that the node can confine jobs, for as long as it can, and describes how well.

It also has the devices of the GPUs created before a confined job starts, because that job can run no setuid program.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
from collections.abc import Callable
from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.features import CLOSED_HOST, CONFINE, OPEN_HOST
from coordination.responses import says
from p2p.system.tasks import in_thread
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement import homes, paths
from p2p.worker.confinement.site import ConfinementSite
from p2p.worker.gpu import probe
from p2p.worker.hooks import AttemptHook

log = logging.getLogger(__name__)

REFRESH_SECONDS, MEASURE_EVERY = 30.0, 120  # the homes are measured once an hour
NO_MPS = "members' jobs cannot use MPS, which runs here, so a GPU in exclusive mode may be busy for them"
UVM_MODULE = "/sys/module/nvidia_uvm"


class ConfinementReport(TypedDict):
    """How well a node confines the jobs of members."""

    landlock: Annotated[int, says("version of the kernel's Landlock ABI; 0 if it has none")]
    obstacle: Annotated[str, says("why it cannot confine jobs; empty if it can")]
    gaps: Annotated[list[str], says("what a confined job can do here, and cannot on every host")]
    open: NotRequired[Annotated[bool, says("whether a confined job can reach all Unix sockets of its Unix user")]]
    ways_out: Annotated[list[str], says("programs through whose sockets a confined job could leave its confinement")]
    problems: Annotated[list[str], says("what confined jobs lack here, and homes that are too large")]


class ConfinementWatch(AttemptHook):
    def __init__(self, site: ConfinementSite, on_change: Callable[[], None]) -> None:
        self._site, self._on_change = site, on_change
        self._large_homes: list[str] = []
        self._has_mps = False
        self._after_cuda: object = None  # `_driver_state` after the last call of CUDA that succeeded
        self._calling_cuda, self._refreshing = asyncio.Lock(), asyncio.Lock()

    @property
    def obstacle(self) -> str:
        return self._site.obstacle

    def node_features(self) -> frozenset[str]:
        if self.obstacle:
            return frozenset()
        return frozenset({CONFINE, OPEN_HOST if self._site.host.is_open else CLOSED_HOST})

    def report(self) -> ConfinementReport:
        site, obstacle = self._site, self.obstacle
        own = [NO_MPS] * self._has_mps + self._large_homes
        gaps, problems = ([], []) if obstacle else (site.gaps(), [*site.problems(), *own])
        ways = [] if obstacle else site.ways_out
        return {
            "landlock": site.host.abi,
            "obstacle": obstacle,
            "gaps": gaps,
            "open": site.host.is_open,
            "ways_out": ways,
            "problems": problems,
        }

    async def prepare(self, job: LocalJob) -> None:
        if not job.spec.confined:
            return
        if job.gpus:
            await self._create_devices()
        if await asyncio.to_thread(paths.devices) != self._site.paths.devices:
            await self._refresh()

    async def _create_devices(self) -> None:
        """Calls CUDA once, and again if the driver has changed. After a failure the job starts anyway, because it may
        work, as with the libraries of an image."""
        try:
            async with asyncio.timeout(probe.DEADLINE_SECONDS), self._calling_cuda:
                if await asyncio.to_thread(_driver_state) != self._after_cuda:
                    await in_thread(probe.create_devices)
                    self._after_cuda = await asyncio.to_thread(_driver_state)
        except (probe.NoVerdict, TimeoutError) as error:
            log.warning("CUDA could not be started for a confined job: %s", str(error) or "it did not finish in time")

    async def _refresh(self) -> None:
        async with self._refreshing:  # so that an older result cannot replace a newer one
            before = self.obstacle
            await asyncio.to_thread(self._site.refresh)
            if self.obstacle != before:
                self._on_change()

    async def run(self) -> None:
        for turn in itertools.count() if not self._site.host.problem else ():
            self._has_mps = await asyncio.to_thread(probe.has_mps)
            await asyncio.sleep(REFRESH_SECONDS)
            await self._refresh()
            if not turn % MEASURE_EVERY:
                self._large_homes = await asyncio.to_thread(homes.too_large, self._site.homes)


def _driver_state() -> tuple[tuple[str, ...], bool]:
    """The devices stay when the module is unloaded. Blocks."""
    return paths.devices(), os.path.exists(UVM_MODULE)  # noqa: PTH110 - Path raises EACCES
