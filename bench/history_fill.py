"""Gives the stopped nodes of `bench.history` a month of finished jobs, without running them.

The jobs repeat an array that the cluster has really run. The queue's state machine applies their commands, and their
trees are written to two stores in the store's format. The journal stays short, as it is after a compaction.
"""

from __future__ import annotations

import os
import shutil
import stat
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import apsw
import msgpack

from config.settings import WorkerSettings
from coordination.errors import Refused
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.queue.tables.files import Outputs
from p2p.transfer.content import digest_of
from p2p.transfer.tree import Entry, Tree, tree_of
from p2p.worker.agent.logs import log_trees
from tests.support.nodes import NodeProcess

ARRAY_JOBS = 1_000
JOBS_PER_LOG = 4  # jobs that finish together share a tree of logs
MONTH_MS = 30 * 86_400_000


def fill(nodes: Sequence[NodeProcess], jobs: int) -> None:
    source = min(nodes, key=_applied)  # the journal of every node reaches this far
    path, applied = source.data / "state.db", _applied(source)
    arrays, now_ms = jobs // ARRAY_JOBS, int(time.time() * 1000)
    with closing(QueueState(str(path))) as state:
        history = History(nodes, state)
        for number in range(arrays):
            history.add_array(f"history{number:014}", now_ms - MONTH_MS * (arrays - number) // arrays)
    _query(path, f"UPDATE meta SET value = {applied} WHERE key = 'applied'")
    for node in nodes:
        if node is not source:
            shutil.copyfile(path, node.data / "state.db")
        _add_folders(node, history.ran[node][-WorkerSettings().keep_folders :])


class History:
    def __init__(self, nodes: Sequence[NodeProcess], state: QueueState) -> None:
        self._nodes, self._state = nodes, state
        rows = _query(nodes[0].data / "raft.db", "SELECT body FROM log WHERE kind = 0 AND length(body)")
        commands = [c.decode(body) for (body,) in rows]
        self._submit = next(command for command in commands if isinstance(command, c.Submit))
        self._finish = next(command for command in commands if isinstance(command, c.Finish))
        self.ran: dict[NodeProcess, list[str]] = {node: [] for node in nodes}
        for node in nodes:
            for prefix in range(256):
                (node.data / f"files/objects/{prefix:02x}").mkdir(exist_ok=True)

    def add_array(self, id: str, at_ms: int) -> None:
        template = self._submit.jobs[0]._replace(id=id, array=f"1-{ARRAY_JOBS}")
        self._apply([replace(self._submit, at_ms=at_ms, jobs=(template,), key="", ask="")])
        while pending := self._pending():
            commands: list[c.Command] = []
            for turn, at in enumerate(range(0, len(pending), JOBS_PER_LOG)):
                holders = [self._nodes[(turn + offset) % len(self._nodes)] for offset in (0, 1)]
                commands += self._run(dict(pending[at : at + JOBS_PER_LOG]), holders, at_ms + turn)
            self._apply(commands)

    def _pending(self) -> list[Any]:
        query = "SELECT id, seq FROM jobs WHERE state = 'pending' AND seq >= (SELECT max(seq) FROM arrays)"
        return self._state._run(query).fetchall()

    def _run(self, jobs: dict[str, int], holders: Sequence[NodeProcess], at_ms: int) -> list[c.Command]:
        """Stores the files of jobs that the first holder has run, and returns their commands."""
        worker, results, logs, streams = holders[0].node_id, [], [], {}
        self.ran[holders[0]] += jobs
        for id in jobs:
            tree, line = _store(holders, f"games/{id}.bin".encode(), os.urandom(2048), at_ms), f"game {id}\n".encode()
            outputs = Outputs(tree.root, tree.size, tree.files).packed()
            results.append(self._finish.items[0]._replace(id=id, worker=worker, started_ms=at_ms, outputs=outputs))
            logs.append(c.AttemptLog(id, 1, 0, len(line), at_ms, True))
            streams[f"{id}.1"] = {"stdout": (0, len(line), at_ms * 1_000_000, [(0, len(line), line)])}
        tree = _store(holders, log_trees.PACK, msgpack.packb((log_trees.VERSION, at_ms, streams)), at_ms)
        return [
            c.Claim(at_ms, worker, tuple(c.Pick(seq, None) for seq in jobs.values())),
            c.KeepLogs(at_ms, tuple(logs), worker, tree.root),
            replace(self._finish, at_ms=at_ms, items=tuple(results)),
        ]

    def _apply(self, commands: Sequence[c.Command]) -> None:
        state = self._state
        numbered = enumerate(commands, state.applied_index + 1)
        for result, _ in state.apply_batch((index, state.applied_term, c.encode(entry)) for index, entry in numbered):
            if isinstance(result, Refused):
                raise result
        state.checkpoint()


def _store(holders: Sequence[NodeProcess], path: bytes, content: bytes, at_ms: int) -> Tree:
    entry = Entry(path, stat.S_IFREG | 0o644, len(content), digest_of(content))
    tree = tree_of([entry])
    for node in holders:
        _write(f"{node.data}/files/objects/{entry.object[:2]}/{entry.object[2:]}", content, at_ms)
        _write(f"{node.data}/files/trees/{tree.root}.{tree.size}.{tree.files}", tree.raw, at_ms)
    return tree


def _add_folders(node: NodeProcess, jobs: Sequence[str]) -> None:
    """The directories of the newest attempts."""
    at_ms = int(time.time() * 1000) - 3_600_000
    for id in jobs:
        folder = f"{node.data}/jobs/{id}.1"
        for name in ("", "checkpoints", "outputs", "work", "work/games"):
            os.mkdir(f"{folder}/{name}")  # noqa: PTH102 - a Path costs more than the call
        for name in ("stdout", "stderr", "work.manifest", "work/play.sh", f"work/games/{id}.bin"):
            _write(f"{folder}/{name}", f"game {id}\n".encode() if name == "stdout" else b"", at_ms)
        os.utime(folder, (at_ms / 1000, at_ms / 1000))


def _write(path: str, content: bytes, at_ms: int) -> None:
    handle = os.open(path, os.O_WRONLY | os.O_CREAT, 0o444)
    os.write(handle, content)
    os.utime(handle, (at_ms / 1000, at_ms / 1000))
    os.close(handle)


def _applied(node: NodeProcess) -> int:
    return int(_query(node.data / "state.db", "SELECT value FROM meta WHERE key = 'applied'")[0][0])


def _query(path: Path, statement: str) -> list[Any]:
    with closing(apsw.Connection(str(path))) as db:
        return db.execute(statement).fetchall()
