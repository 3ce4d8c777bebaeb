"""Runs `p2p.filestore.job_room` while this node has attempts."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from p2p.filestore.job_room import CALM_SECONDS, JobRoom
from p2p.filestore.node_files import NodeFiles

log = logging.getLogger(__name__)


async def guard(files: NodeFiles, room: JobRoom, has_attempts: Callable[[], bool]) -> None:
    """The two halves run side by side, because making room may wait for a leader."""

    async def repeat(step: Callable[[], float]) -> None:
        drops, is_needed = files.store.drops, True
        while is_needed:
            is_needed = has_attempts()  # one more step finds that no room is needed
            try:
                delay = await files.run(step)
            except Exception as error:
                log.warning("cannot make room for the running jobs: %s", error, exc_info=not isinstance(error, OSError))
                delay = CALM_SECONDS
            if drops != (drops := files.store.drops):
                files.on_change()
            await asyncio.sleep(delay)

    await asyncio.gather(repeat(room.look), repeat(room.tidy))
