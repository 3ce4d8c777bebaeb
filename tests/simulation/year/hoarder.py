"""A user who submits jobs with large results every day, and never fetches or removes one."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from http import HTTPStatus
from itertools import count

from coordination.errors import Refused
from p2p.cluster.transient import TRANSIENT_ERRORS
from tests.simulation.learning.leaders import Leaders
from tests.simulation.learning.scenario import DAY
from tests.simulation.learning.world import World
from tests.simulation.year.fleet import HOARDED

# More than run in a day, so that a backlog is queued when the disks fill.
SWEEP = {"kind": HOARDED, "array": "1-100%4"}


async def hoard(world: World, leaders: Leaders) -> None:
    for day in count():
        with suppress(*TRANSIENT_ERRORS):
            try:
                submitter = leaders.current().dispatcher.submitter
                await submitter.submit([SWEEP], batch=False, key=f"sweep-{day}", digest="", user="hoarder")
            except Refused as refused:
                if refused.status != HTTPStatus.INSUFFICIENT_STORAGE:
                    raise
                world.note("submission rejected", str(refused))
        await asyncio.sleep(DAY)
