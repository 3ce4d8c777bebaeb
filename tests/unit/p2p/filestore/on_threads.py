"""A store with a thread pool, for tests that need no node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from p2p.filestore.store import Store


class FilesOnThreads:
    """The subset of `NodeFiles` that its callers use."""

    def __init__(self, folder: Path) -> None:
        self.store = Store(folder)
        self._threads = ThreadPoolExecutor(8)
        self.on_change = lambda: None

    async def run(self, work: Callable[..., Any], *arguments: Any) -> Any:
        return await asyncio.get_running_loop().run_in_executor(self._threads, work, *arguments)

    def stop(self) -> None:
        self._threads.shutdown()
