"""Runs a node, and appends a line to ``work.log`` for each piece of its work.

Usage: python -P counted_node.py PYTHON PROGRAM [FLAG ...]

A line has the kind of work, a tab, and a name. SQLite's flushes are not seen: each voter makes at most one per entry.
"""

from __future__ import annotations

import os
import re
import runpy
import socket
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from functools import partial
from typing import Any

from aiohttp import web

from p2p.raft.driver import Driver
from p2p.system import syscalls
from p2p.system.batched_threads import BatchedThreads

LOG = "work.log"
BATCH = "_Batch._work"  # its calls are counted instead


def _name_of(work: Any) -> str:
    while isinstance(work, partial):
        is_from_to_thread = isinstance(getattr(work.func, "__self__", None), Context)
        work = work.args[0] if is_from_to_thread else work.func
    return str(getattr(work, "__qualname__", type(work).__name__))


def _route_of(message: Any) -> str:
    path = message.path.partition("?")[0]
    return f"{message.method} {re.sub(r'/[0-9a-z]{20,}[^/]*', '/ID', path)}"


def _count(log: int, kind: str, owner: object, function: str, name: Callable[..., str]) -> None:
    original = getattr(owner, function)

    def counted(*arguments: Any, **options: Any) -> Any:
        if (what := name(*arguments)) != BATCH:
            os.write(log, f"{kind}\t{what}\n".encode())
        return original(*arguments, **options)

    setattr(owner, function, counted)


def main() -> None:
    count = partial(_count, os.open(LOG, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600))
    count("requests", web.BaseRequest, "__init__", lambda request, message, *_: _route_of(message))
    count("thread hops", ThreadPoolExecutor, "submit", lambda pool, work, *_: _name_of(work))
    count("thread hops", BatchedThreads, "run", lambda threads, work, *_: _name_of(work))
    count("new threads", threading.Thread, "start", lambda thread: thread.name.rstrip("0123456789"))
    count("fsyncs", os, "fsync", lambda _: "fsync")
    count("fsyncs", os, "fdatasync", lambda _: "fdatasync")
    count("fsyncs", syscalls, "sync_file_system", lambda _: "syncfs")
    count("new connections", socket.socket, "connect", lambda *_: "connect")
    count("journal entries", Driver, "propose", lambda *_: "entry")
    sys.argv = sys.argv[2:]
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
