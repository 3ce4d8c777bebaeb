"""Adapters that replace `model` with the real `coordination.queue.state_machine` and `coordination.leader.term.leases`.

A fraction of the seeds uses them. They translate the model's commands and use SQLite in memory.
"""

from __future__ import annotations

import json
from functools import lru_cache
from typing import Any
from unittest.mock import patch
from zlib import crc32

import apsw

from coordination.errors import Refused
from coordination.leader.term.leases import ActivityReport, Lease, LeaseTable
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from p2p.raft.effects import COMMAND, Entry
from tests.simulation import model
from tests.simulation.workload import dump, new_job

_connect = apsw.Connection
LEASE_MS = int(model.LEASE_SECONDS * 1000)


class RealQueue:
    """The real queue, with the interface that `node` and `dispatcher` use."""

    def __init__(self, saved: bytes | None = None) -> None:
        connection = _connect(":memory:")
        if saved is not None:
            connection.deserialize("main", saved)
        with patch("coordination.queue.state_machine.apsw.Connection", lambda path, **_: connection):
            self._state = QueueState(":memory:")
        self.digest = 0

    @property
    def applied_index(self) -> int:
        return self._state.applied_index

    @property
    def jobs(self) -> list[Any]:
        return self._rows("SELECT id FROM jobs")

    def _rows(self, question: str, *values: Any) -> list[Any]:
        return self._state._run(question, values).fetchall()

    def copy(self) -> RealQueue:
        twin = RealQueue(self._state._db.serialize("main"))
        twin.digest = self.digest
        return twin

    def apply(self, entry: Entry) -> tuple[int, ...]:
        body = entry.body if entry.kind == COMMAND else b""
        ((answer, events),) = self._state.apply_batch([(entry.index, entry.term, body)])
        self.digest = crc32(repr((self.digest, entry.index, answer, events)).encode())
        return _plain(answer, c.decode(body)) if body else ()

    def body(self, command: model.Command) -> bytes:
        return c.encode(self._translated(command))

    def _translated(self, command: model.Command) -> Any:
        at, job = command.at_ms, f"j{command.job}"
        if isinstance(command, model.Submit):
            return c.Submit(at, (new_job(job, f"k{command.key}", max_attempts=1_000),), f"k{command.key}", "digest")
        if isinstance(command, model.Claim):
            found = self._rows("SELECT seq FROM jobs WHERE id = ?", job)
            return c.Claim(at, f"w{command.worker}", (c.Pick(found[0][0] if found else 0, f"[{command.job}]"),))
        if isinstance(command, model.Finish):
            done = c.AttemptDone(
                job, command.attempt, f"w{command.worker}", True, None, None, 0, True, at, "exit"
            )  # fmt: skip
            return c.Finish(at, (done,))
        if isinstance(command, model.Expire):
            return c.Expire(at, (c.Lapse(job, command.attempt, "lease_lapsed"),))
        key, ask = f"r{command.key}", f"a{command.ask}" if command.ask else ""
        if isinstance(command, model.Retry):
            return c.Retry(at, job, key, ask, command.asked_ms)
        kind = c.Cancel if isinstance(command, model.Cancel) else c.Release
        return kind(at, (job,), "operator", key, ask, command.asked_ms)

    @staticmethod
    def decode(body: bytes) -> model.Command:
        return _decode(body)

    def content(self) -> int:
        return crc32(repr(dump(self._state._db)).encode())

    def pending(self) -> list[int]:
        return [int(row[0][1:]) for row in self._rows("SELECT id FROM jobs WHERE state = 'pending' ORDER BY seq")]

    def claimed(self) -> list[tuple[int, int, int]]:
        found = self._rows("SELECT id, attempt, worker FROM jobs WHERE state IN ('claimed', 'running') ORDER BY seq")
        return [(int(job[1:]), attempt, int(worker[1:])) for job, attempt, worker in found]

    @staticmethod
    def leases() -> RealLeases:
        return RealLeases()

    def jobs_by_key(self) -> dict[int, list[int]]:
        found: dict[int, list[int]] = {}
        for job, group in self._rows("SELECT id, grp FROM jobs ORDER BY seq"):
            found.setdefault(int(group[1:]), []).append(int(job[1:]))
        return found


class RealLeases:
    """The real lease table, with the interface of `model.Leases`."""

    def __init__(self) -> None:
        self._table = LeaseTable(lease_ms=LEASE_MS)

    def grant(self, job: int, attempt: int, worker: int, now: float) -> None:
        at = int(now * 1000)
        held = Lease(
            job=f"j{job}",
            attempt=attempt,
            worker=f"w{worker}",
            kind="custom",
            timeout_ms=0,
            claimed_ms=at,
            started_ms=None,
            renewed_at=at,
            alive_at=at,
        )
        self._table.grant(held)

    def drop(self, job: int) -> None:
        self._table.drop(f"j{job}")

    def renew(self, worker: int, held: list[tuple[int, int]], now: float) -> list[int]:
        signs = [ActivityReport(f"j{job}", attempt) for job, attempt in held]
        stale, cancel = self._table.renew(f"w{worker}", signs, int(now * 1000))
        return [int(attempt.job[1:]) for attempt in (*stale, *cancel)]

    def lapsed(self, now: float) -> list[tuple[int, int]]:
        return [(int(v.lease.job[1:]), v.lease.attempt) for v in self._table.lapsed(int(now * 1000))]


@lru_cache(maxsize=4_096)
def _decode(body: bytes) -> model.Command:
    command = c.decode(body)
    at = command.at_ms
    if isinstance(command, c.Submit):
        return model.Submit(at, int(command.key[1:]), int(command.jobs[0].id[1:]))
    if isinstance(command, c.Claim):
        return model.Claim(at, json.loads(command.picks[0].gpus or "[0]")[0], int(command.worker[1:]))
    if isinstance(command, c.Finish):
        done = command.items[0]
        return model.Finish(at, int(done.id[1:]), done.attempt, int(done.worker[1:]))
    if isinstance(command, c.Expire):
        lapse = command.items[0]
        return model.Expire(at, int(lapse.id[1:]), lapse.attempt)
    assert isinstance(command, c.Release | c.Cancel | c.Retry)
    job = command.id if isinstance(command, c.Retry) else command.ids[0]
    kind = getattr(model, type(command).__name__)
    made: model.Order = kind(at, int(job[1:]), int(command.key[1:]), int(command.ask[1:] or 0), command.asked_ms)
    return made


def _plain(answer: Any, command: c.Command) -> tuple[int, ...]:
    """Convert a result of the real queue to the model's format."""
    if isinstance(answer, Refused) or answer == []:
        return model.REFUSED
    if isinstance(command, c.Submit):
        return (int(answer["ids"][0][1:]),)
    if isinstance(command, c.Claim):
        return (int(answer[0].id[1:]), answer[0].attempt, answer[0].token)
    if isinstance(command, c.Finish):
        return model.REFUSED if answer[0] is not None else (1,)
    if isinstance(command, c.Expire):
        return (1,) if answer else model.REFUSED
    return (1,)
