"""Lets a node that cannot download a URL ask another node, its *helper*, to do that. Runs on the event loop.

The node polls ``POST /trees/download`` until the helper has the content, and then copies the tree from there.
"""

from __future__ import annotations

import asyncio
import json
import random
import time
from collections.abc import Callable, Coroutine
from typing import Any
from urllib.parse import urlsplit

from coordination.http.link import LinkBroken, LinkRefused
from p2p.filestore.node_files import HOLD_SECONDS, NodeFiles
from p2p.filestore.remote_fetch import MISNAMED, shown
from p2p.filestore.tree_cache import Cached
from p2p.system.tasks import cancel_all
from p2p.transfer.download import Unavailable
from p2p.worker.inputs.url_download import DownloadFailed

PATH = "/trees/download"
MOST_ASKED = 8  # nodes per download; the next attempt asks others first
REMEMBER_SECONDS = 600.0  # for this long after it was helped, a node does not try that server itself
UNWANTED_SECONDS = 30.0  # a download for another node is cancelled if that node does not poll for this long


class NotHelped(Unavailable):
    """`causes` are those of the helpers' `DownloadFailed`."""

    def __init__(self, message: str, causes: set[str]) -> None:
        super().__init__(message)
        self.causes = causes


class Helpers:
    """The side that asks."""

    def __init__(self, files: NodeFiles) -> None:
        self._files = files
        self._helped: dict[str, tuple[str, float]] = {}  # by server: the helper, and since when (monotonic)
        self._failed_at: dict[str, float] = {}  # by node

    def are_needed_for(self, url: str) -> bool:
        return _server(url) in self._helped and time.monotonic() - self._helped[_server(url)][1] < REMEMBER_SECONDS

    async def ask(self, key: str, url: str, on_ask: Callable[[str], None], own_cause: str) -> tuple[str, Cached]:
        """Returns a node that has the URL's current content, and its entry. Raises NotHelped with the reasons.

        All nodes are asked about a name that the hub does not show, because no attempt follows, and a private
        repository may be visible to one login only. Once a helper has confirmed that, they are asked in groups."""
        last, since = self._helped.get(_server(url), ("", 0.0))
        since = since if self.are_needed_for(url) else time.monotonic()
        nodes = self._files.others()
        reasons: dict[str, str] = {}
        causes: set[str] = set()
        random.shuffle(nodes)
        nodes = self._files.fastest_first(nodes)
        nodes.sort(key=lambda node: (node != last, self._failed_at.get(node, 0.0)))
        body = json.dumps([self._files.node, key, url]).encode()
        early: dict[str, dict[str, Any]] = {}
        for index, node in enumerate(nodes):
            if len(reasons) >= MOST_ASKED and MISNAMED not in {own_cause, *causes}:
                break
            on_ask(node)
            if MISNAMED in causes and node not in early:
                group = nodes[index : index + MOST_ASKED]
                answers = await asyncio.gather(*(self._poll(member, body) for member in group))
                early = dict(zip(group, answers, strict=True))
            answer = early.get(node)
            while not answer:
                answer = await self._poll(node, body)
            if "root" in answer:
                self._helped[_server(url)] = node, since
                return node, Cached(answer["root"], answer["note"].encode())
            self._failed_at[node], reasons[node] = time.monotonic(), answer["problem"].removeprefix(f"{shown(url)}: ")
            causes.add(answer.get("cause", ""))
        self._helped.pop(_server(url), None)
        by_reason = {why: [node for node in reasons if reasons[node] == why] for why in reasons.values()}
        raise NotHelped("; ".join(f"on {', '.join(sorted(some))}: {why}" for why, some in by_reason.items()), causes)

    async def _poll(self, node: str, body: bytes) -> dict[str, Any]:
        """The response is empty while the node is at work."""
        try:
            return await self._files.ask(node, PATH, body)
        except (LinkBroken, LinkRefused) as error:
            return {"problem": str(error)}


def _server(url: str) -> str:
    return urlsplit(shown(url))._replace(path="").geturl()


class Errands:
    """The helper's side. `fetch` takes a key and a URL, and raises Unavailable or OSError."""

    def __init__(self, fetch: Callable[[str, str], Coroutine[Any, Any, Cached]]) -> None:
        self._fetch = fetch
        self._tasks: dict[tuple[str, str], asyncio.Task[Cached]] = {}  # by node and key
        self._timers: dict[tuple[str, str], asyncio.TimerHandle] = {}

    async def poll(self, node: str, key: str, url: str) -> dict[str, str]:
        """Returns ``{"root", "note"}`` or ``{"problem", "cause"}``, or nothing while the download continues."""
        errand = node, key
        if errand not in self._tasks:
            self._tasks[errand] = asyncio.create_task(self._fetch(key, url), name=f"download-{key[:12]}")
        else:
            self._timers[errand].cancel()
        self._timers[errand] = asyncio.get_running_loop().call_later(UNWANTED_SECONDS, self._end, errand)
        task = self._tasks[errand]
        await asyncio.wait([task], timeout=HOLD_SECONDS)
        if not task.done():
            return {}
        self._end(errand)
        if task.cancelled():
            return {"problem": "the download was cancelled"}
        try:
            return {"root": task.result().root, "note": task.result().note.decode()}
        except DownloadFailed as error:
            return {"problem": str(error), "cause": error.cause}
        except (Unavailable, OSError) as error:
            return {"problem": str(error)}

    def _end(self, errand: tuple[str, str]) -> None:
        if (task := self._tasks.pop(errand, None)) is not None:
            self._timers.pop(errand).cancel()
            if not task.cancel() and not task.cancelled():
                task.exception()  # the other node may have gone

    async def stop(self) -> None:
        tasks = list(self._tasks.values())
        for errand in list(self._tasks):
            self._end(errand)
        await cancel_all(tasks)
