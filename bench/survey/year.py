"""Gives a cluster a year of finished jobs, without running them.

The jobs repeat two that the cluster has really run. Half are members of arrays. The others are single jobs of twenty
users on rented machines: most publish a version, and one in twenty fails. Each batch also leaves a named file, audit
records and an incident. The queue's state machine applies the commands, and the trees are written to two stores in the
store's format. The journal stays short, as it is after a compaction.
"""

from __future__ import annotations

import json
import os
import shutil
import stat
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import apsw
import msgpack

from bench.survey.bed import Bed
from config.settings import WorkerSettings
from coordination.errors import Refused
from coordination.pools.names import label_of, machine_name
from coordination.pools.records import MachineState, RentedMachine
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.queue.tables.files import Outputs
from p2p.features.pools.store import PAST_MACHINE
from p2p.transfer.content import digest_of
from p2p.transfer.tree import Entry, Tree, tree_of
from p2p.worker.folders.job_folders import FolderOutcomes
from p2p.worker.logs import log_trees
from tests.support.nodes import NodeProcess

BATCH_JOBS = 100
JOBS_PER_LOG = 4  # jobs that finish together share a tree of logs
USERS, FAILS_ONE_IN = 20, 20
JOB_MS, YEAR_MS = 60_000, 365 * 86_400_000
SUBMIT = "p2pctl submit --wait --working-dir project --output games {} -- sh play.sh"
PLAY = 'echo "game $P2P_JOB_ID"; mkdir -p games; echo "$P2P_JOB_ID" > games/game'


def fill(bed: Bed) -> None:
    """Leaves the nodes stopped. `$JOB` and `$ARRAY` are from the middle of the year. `$OLD_ARRAY` and the name
    `oldest` are from its start."""
    (bed.folder / "project").mkdir()
    (bed.folder / "project/play.sh").write_text(PLAY)
    bed.shell(SUBMIT.format("--array 1-2") + "; " + SUBMIT.format("--publish games"))
    bed.settle()
    bed.cluster.destroy()
    nodes = bed.cluster.all
    source = min(nodes, key=_applied)  # the journal of every node reaches this far
    path, applied = source.data / "state.db", _applied(source)
    batches, now_ms = max(bed.size // BATCH_JOBS, 4), int(time.time() * 1000)
    _query(path, f"UPDATE history_start SET at_ms = {now_ms - YEAR_MS}")
    with closing(QueueState(str(path))) as state:
        state.now_ms = now_ms - YEAR_MS
        year = Year(nodes, state)
        for number in range(batches):
            year.add_batch(number, now_ms - YEAR_MS * (batches - number) // batches)
    _query(path, f"UPDATE meta SET value = {applied} WHERE key = 'applied'")
    for node in nodes:
        if node is not source:
            shutil.copyfile(path, node.data / "state.db")
        _add_folders(node, year.ran[node][-WorkerSettings().keep_folders :])
    middle = batches // 4 * 2
    bed.variables |= {"OLD_ARRAY": _id(0), "ARRAY": _id(middle), "JOB": _id(middle + 1, 1)}


def _id(batch: int, job: int = 0) -> str:
    return f"year{batch:010}{job:07}"


class Year:
    def __init__(self, nodes: Sequence[NodeProcess], state: QueueState) -> None:
        self._nodes, self._state = nodes, state
        rows = _query(nodes[0].data / "raft.db", "SELECT body FROM log WHERE kind = 0 AND length(body)")
        commands = [c.decode(body) for (body,) in rows]
        *_, self._array, self._single = (command for command in commands if isinstance(command, c.Submit))
        *_, self._finish = (command for command in commands if isinstance(command, c.Finish))
        self.ran: dict[NodeProcess, list[str]] = {node: [] for node in nodes}
        for node in nodes:
            for prefix in range(256):
                (node.data / f"files/objects/{prefix:02x}").mkdir(parents=True, exist_ok=True)

    def add_batch(self, number: int, at_ms: int) -> None:
        user, machine = f"user{number // 2 % USERS}", machine_name("rented", label_of("survey"), number + 1)
        if is_array := number % 2 == 0:
            jobs = [self._array.jobs[0]._replace(id=_id(number), array=f"1-{BATCH_JOBS}")]
        else:
            jobs = [self._single_job(number, job, user) for job in range(BATCH_JOBS)]
        self._apply([replace(self._array, at_ms=at_ms, jobs=tuple(jobs), key="", ask="")])
        while pending := self._pending():
            commands: list[c.Command] = []
            for turn, at in enumerate(range(0, len(pending), JOBS_PER_LOG)):
                holders = [self._nodes[(turn + offset) % len(self._nodes)] for offset in (0, 1)]
                worker = holders[0].node_id if is_array else machine
                ran = dict(pending[at : at + JOBS_PER_LOG])
                commands += self._run(ran, worker, holders, at_ms + turn * JOB_MS, may_fail=not is_array)
                self.ran[holders[0]] += ran if is_array else ()
            self._apply(commands)
        self._apply(self._traces(number, user, machine, at_ms, self._state.now_ms))

    def _pending(self) -> list[Any]:
        return self._state._run("SELECT id, seq FROM jobs WHERE state = 'pending'").fetchall()

    def _single_job(self, batch: int, number: int, user: str) -> c.NewJob:
        job = self._single.jobs[0]
        spec = json.loads(job.spec) | {"name": f"play {batch}-{number}", "user": user}
        if (batch, number) == (1, 1):
            spec |= {"name": "oldest", "user": json.loads(job.spec)["user"]}
        return job._replace(id=_id(batch, number), group=f"group{batch % 7}", spec=json.dumps(spec).encode())

    def _run(
        self, jobs: dict[str, int], worker: str, holders: Sequence[NodeProcess], at_ms: int, *, may_fail: bool
    ) -> list[c.Command]:
        """Stores the files of these jobs, and returns their commands."""
        results, logs, streams, end_ms = [], [], {}, at_ms + JOB_MS
        for id, seq in jobs.items():
            tree, line = _store(holders, b"games/game", id.encode(), at_ms), f"game {id}\n".encode()
            result = self._finish.items[0]._replace(
                id=id, worker=worker, started_ms=at_ms, outputs=Outputs(tree.root, tree.size, tree.files).packed()
            )
            if may_fail and int(id[-3:]) % FAILS_ONE_IN == 0:
                result = result._replace(ok=False, error=f"exit 1: lost game {seq}", exit_code=1, retryable=False)
            results.append(result)
            logs.append(c.AttemptLog(id, 1, 0, len(line), end_ms, True))
            streams[f"{id}.1"] = {"stdout": (0, len(line), at_ms * 1_000_000, [(0, len(line), line)])}
        tree = _store(holders, log_trees.PACK, msgpack.packb((log_trees.VERSION, at_ms, streams)), at_ms)
        return [
            c.Claim(at_ms, worker, tuple(c.Pick(seq, None) for seq in jobs.values())),
            c.Begin(at_ms, worker, tuple(c.Began(id, 1, at_ms) for id in jobs)),
            c.KeepLogs(end_ms, tuple(logs), worker, tree.root),
            replace(self._finish, at_ms=end_ms, items=tuple(results)),
        ]

    def _traces(self, number: int, user: str, machine: str, start_ms: int, at_ms: int) -> list[c.Command]:
        """What a batch leaves besides its jobs."""
        tree = _store(self._nodes[:2], b"notes", f"batch {number}".encode(), at_ms)
        rented = RentedMachine(
            name=machine, pool="rented", state=MachineState.RELEASED, price_per_hour=2, gpus=1,
            requested_ms=start_ms, started_ms=start_ms, released_ms=at_ms,
        )  # fmt: skip
        audit = (
            c.AuditRecord(_id(number, n), at_ms, user, "token", "127.0.0.1", "n1", "POST /jobs", _id(number, n), 201)
            for n in range(BATCH_JOBS // 2)
        )
        lost = c.Trouble("node_lost", machine, "", "warning", "it stopped responding", start_ms)
        return [
            c.PutFiles(at_ms, f"data/{number}", tree.root, tree.size, tree.files, "", (), 0, 0, descent=True),
            c.ChangeAccess(at_ms, (c.AccessChange(PAST_MACHINE, machine, json.dumps(asdict(rented)), None),)),
            c.ForgetWorkers(at_ms, (machine,), "released"),
            c.Audit(at_ms, tuple(audit)),
            c.Observe(at_ms, (lost,), (), None),
            c.Observe(at_ms + 1, (), (), None),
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
    outcomes = FolderOutcomes(node.data / "jobs")
    for id in jobs:
        folder = f"{node.data}/jobs/{id}.1"
        for name in ("", "checkpoints", "outputs", "work", "work/games"):
            os.mkdir(f"{folder}/{name}")  # noqa: PTH102 - a Path costs more than the call
        for name in ("stdout", "stderr", "work.manifest", "work/play.sh", f"work/games/{id}.bin"):
            _write(f"{folder}/{name}", f"game {id}\n".encode() if name == "stdout" else b"", at_ms)
        outcomes.note_end(folder, failed=False)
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
