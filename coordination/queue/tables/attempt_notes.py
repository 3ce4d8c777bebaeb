"""What a job's history lacks for its timeline (`coordination.reads.timeline`): the tables ``attempt_notes`` and
``long_history``. The queue only stores them. The notes also say which attempts are confined."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from itertools import product
from typing import Any, Literal

from typing_extensions import TypedDict

from coordination.queue.commands import AttemptNote

MOST_ATTEMPTS, MOST_TRANSITIONS = 300, 1_000  # of one job, the newest
COPY_FROM = 50  # transitions; ``history`` drops some from 100 on
STOP_SIGNAL = "stop_signal"  # the key of `coordination.leader.attempts.stop_signals`, which is not among the `Facts`
ONLY_CONFINED = json.dumps({"unconfined_on": []})  # the whole note of a member's short job

# "read": it read a restored checkpoint, or added to restored results. "given": it got a ``checkpoint.json``.
# "restarted": it started again in spite of a checkpoint. "nothing": no checkpoint was restored.
# "unseen": none of these was observed.
Resumed = Literal["read", "given", "restarted", "nothing", "unseen"]


class Facts(TypedDict, total=False):
    """Times are unix milliseconds of the leader's clock. A later note replaces only the keys that it has."""

    # From its worker, which for a gang is that of rank 0:
    started: int  # its process
    working: int  # see `p2p.worker.to_leader.attempt_notes.FirstWork`
    checkpointed: int  # it last wrote ``checkpoint.json``
    ended: int  # its process
    is_rough: bool  # `ended` or `silent` is only an estimate
    resumed: Resumed
    save: int  # when the checkpoint that it read was written, by the clock of the node that wrote it
    gpu: str  # the models of its GPUs
    paces: dict[str, float]  # steps per second, by metric
    # From the leader:
    noted: int
    clock_offset: int  # what the leader's clock is ahead of the worker's
    nodes: list[str]  # the first few, by rank
    silent: int  # the last contact of its node, if it was given up for that
    inactive: int  # its last activity, if it was given up for that


class Confinement(TypedDict, total=False):
    """These keys are not among the `Facts`, so no worker can write them."""

    unconfined_on: list[str]  # the attempt had to be confined, and is so except on these nodes
    because: str  # why, if not for its owner's role
    exposed_on: list[str]  # its nodes, if the cluster does not confine an attempt for that reason


def add(run: Callable[..., Any], items: Iterable[AttemptNote]) -> None:
    for id, attempt, facts in items:
        job = run("SELECT seq, attempt, moves FROM jobs WHERE id = ? AND attempt >= ?", (id, attempt)).fetchone()
        if job is None:
            continue
        seq, newest, moves = job
        known = run("SELECT facts FROM attempt_notes WHERE seq = ? AND attempt = ?", (seq, attempt)).fetchone()
        merged = (json.loads(known[0]) if known else {}) | json.loads(facts)
        run("INSERT OR REPLACE INTO attempt_notes VALUES (?,?,?)", (seq, attempt, json.dumps(merged)))
        if moves > COPY_FROM:
            run("INSERT OR IGNORE INTO long_history SELECT * FROM history WHERE seq = ?", (seq,))
            run("DELETE FROM long_history WHERE seq = ? AND n <= ?", (seq, moves - MOST_TRANSITIONS))
            run("DELETE FROM attempt_notes WHERE seq = ? AND attempt <= ?", (seq, newest - MOST_ATTEMPTS))


def of_job(run: Callable[..., Any], seq: int) -> dict[int, Facts]:
    """By attempt."""
    rows = run("SELECT attempt, facts FROM attempt_notes WHERE seq = ?", (seq,))
    notes = {attempt: json.loads(facts) for attempt, facts in rows}
    for facts, key in product(notes.values(), [*Confinement.__annotations__, STOP_SIGNAL]):
        facts.pop(key, None)
    return notes


def stop_signal(run: Callable[..., Any], id: str, attempt: int) -> str:
    query = "SELECT facts FROM attempt_notes n JOIN jobs j USING (seq) WHERE j.id = ? AND n.attempt = ?"
    rows = run(query, (id, attempt)).fetchall()
    return str(json.loads(rows[0][0]).get(STOP_SIGNAL, "")) if rows else ""


def confinement(run: Callable[..., Any], seq: int, attempt: int) -> Confinement:
    rows = run("SELECT facts FROM attempt_notes WHERE seq = ? AND attempt = ?", (seq, attempt)).fetchall()
    note: Confinement = json.loads(rows[0][0]) if rows else {}
    return note
