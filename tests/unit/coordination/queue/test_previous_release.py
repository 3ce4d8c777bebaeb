"""The effect of an entry never changes: this build and the previous release produce equal tables, results and events.

``P2P_CAMPAIGN=100`` compares 100 journals.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Any

import msgpack
import pytest

from coordination import causes, job_warnings
from coordination.jobs import error_text
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from tests.support.platforms.builds import PREVIOUS_RELEASE, unpack
from tests.support.repository import ROOT
from tests.unit.coordination.drive import Queue, connection, new_job

pytestmark = pytest.mark.system

SEEDS = range(int(os.environ.get("P2P_CAMPAIGN", "2")))
STEPS = 80
WORKERS = ("w1", "w2", "w3")
# Runs with the modules of either build. Applies the entries in batches and outputs each entry's result and events, and
# then all rows.
APPLY = """
import re, sys
import msgpack
from coordination.queue.state_machine import QueueState
state, (at_once, entries) = QueueState(":memory:"), msgpack.unpack(sys.stdin.buffer, use_list=False)
done = []
for at in range(0, len(entries), at_once):
    for answer, events in state.apply_batch(entries[at : at + at_once]):
        single = [part for event in events for part in event.each()]
        told = sorted((event.as_json() for event in single), key=lambda event: event["job"])
        # These fields of a claim are unknown to 0.6.0, or have another position there.
        shown = re.sub(", earlier_may_run=(True|False), earlier_errors=[(](Failed.*?e[)],? ?)*[)]", "", repr(answer))
        shown = shown.replace(", untrusted=None", "")
        shown = re.sub(", (was_restored|has_changed|has_advanced|is_only_model)=False|, reports_work=True", "", shown)
        done.append((shown, [list(event.items()) for event in told]))
run = state._db.execute
names = [name for (name,) in run("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()]
tables = {name: sorted(run(f"SELECT * FROM {name}").fetchall(), key=repr) for name in names}
msgpack.pack((done, tables), sys.stdout.buffer)
"""


class Journal:
    """A seeded random journal, with entries like a leader's and batches of every size. Without `later`, its entries
    have none of the flags that were added after the first release."""

    def __init__(self, seed: int, *, later: bool) -> None:
        self.dice, self.later, self.queue, self.made = Random(seed), later, Queue(), 0
        orders: list[Callable[[], c.Command]] = [
            *[self.submit] * 4, *[self.claim] * 4, *[self.finish] * 5, self.begin, self.expire, self.release,
            self.cancel, self.retry, self.retry_many, self.wake, self.clear, self.prune, self.gang, self.forget,
            self.put, self.run, self.sweep, self.sweep, self.complete, self.complete,
        ]  # fmt: skip
        for _ in range(STEPS):
            self.queue.now += self.dice.choice([0, 1, 1_000, 60_000])
            self.queue.apply(self.dice.choice(orders)())

    def rows(self, *states: str) -> list[tuple[Any, ...]]:
        """(id, seq, attempt, worker) of some jobs in these states."""
        marks = ",".join("?" * len(states))
        asked = f"SELECT id, seq, attempt, worker FROM jobs WHERE state IN ({marks}) ORDER BY seq"
        found: list[Any] = connection(self.queue.state).execute(asked, states).fetchall()
        return self.dice.sample(found, min(len(found), self.dice.choice([1, 2, 30])))

    def ids(self, *states: str) -> tuple[str, ...]:
        return tuple(row[0] for row in self.rows(*states)) or ("unknown",)

    def job(self, known: list[str]) -> c.NewJob:
        some = self.dice.choice
        self.made += 1
        later = self.later and some([True, False])
        return new_job(
            f"j{self.dice.randrange(1 << 30)}-{self.made}",
            kind=some(["command", "training"]),
            group=some(["default", "team"]),
            priority=some([10, 50, 90]),
            requires=some(['{"cpus":1.0}', '{"gpus":1}', f'{{"memory_mb":{self.made}}}']),
            max_attempts=some([1, 2, 3]),
            backoff_ms=some([0, 1_000]),
            not_before_ms=some([0, 0, 0, self.queue.now + 30_000]),
            unique_key=some([None, None, None, f"u{self.dice.randrange(20)}"]),
            depends_on=tuple(
                some(known) + (some(["", ":ended", ":failed"]) if later else "")
                for _ in range(some([0, 0, 0, 1, 3]))
                if known
            ),
            no_retry=some(["", "1"]),
            array=some([""] * 30 + ["1-3", "1-700%9"]),
        )

    def submit(self) -> c.Command:
        known = [row[0] for row in self.rows("pending", "running", "completed", "failed")]
        jobs: list[c.NewJob] = []
        for _ in range(self.dice.choice([1, 2, 9, 10, 11, 60])):
            jobs.append(self.job(known))
            known.append(jobs[-1].id)
        key = self.dice.choice(["", "", f"k{self.dice.randrange(9)}"])
        if not self.later:
            return c.Submit(self.queue.now, tuple(jobs), key, "digest")
        plain = tuple(n for n, job in enumerate(jobs) if n and not (job.depends_on or job.array))
        lists = (c.Needs((jobs[0].id,), plain),) if plain and self.dice.choice([True, False]) else ()
        return c.Submit(self.queue.now, tuple(jobs), key, "digest", "ask" if key else "", bounded=True, lists=lists)

    def sweep(self) -> c.Command:
        first = self.job([])._replace(unique_key=None, array="")
        many = range(self.dice.choice([2, 11, 130]))
        jobs = tuple(first._replace(id=f"{first.id}-{n}", spec=b'{"command":["echo","%d"]}' % n) for n in many)
        return c.Submit(self.queue.now, jobs, "", "")

    def claim(self) -> c.Command:
        picks = tuple(c.Pick(row[1], self.dice.choice([None, '["GPU-1"]'])) for row in self.rows("pending"))
        return c.Claim(self.queue.now, self.dice.choice(WORKERS), picks)

    def gang(self) -> c.Command:
        seq = next((row[1] for row in self.rows("pending")), 0)
        return c.ClaimGang(self.queue.now, seq, (c.Place("w1", None), c.Place("w2", None)))

    def begin(self) -> c.Command:
        worker = self.dice.choice(WORKERS)
        items = tuple(c.Began(row[0], row[2], self.queue.now) for row in self.rows("claimed", "pending"))
        return c.Begin(self.queue.now, worker, items, back=self.later)

    def finish(self) -> c.Command:
        some, now = self.dice.choice, self.queue.now
        items = []
        for id, _, attempt, worker in self.rows("claimed", "running"):
            ok = some([True, True, False])
            cause = "exit" if ok else some(["exit", "timeout", "cuda_oom", "drained"])
            done = c.AttemptDone(
                id, attempt, worker, ok, some([None, b"{}"]), None if ok else "boom", 0 if ok else some([1, 2]),
                some([True, False]), some([0, now]), cause, some([0, 24_000]), some([None, b"1"]),
            )  # fmt: skip
            items += [done] * some([1, 1, 1, 2])
        return c.Finish(now, tuple(items), inherits=self.later)

    def complete(self) -> c.Command:
        some, now = self.dice.choice, self.queue.now
        results = [None, b"{}", b'"\\u0000 \\""', '"é"'.encode()]
        items = tuple(
            c.AttemptDone(id, attempt, worker, True, some(results), None, some([0, None]), True, some([0, now]), "exit")
            for id, _, attempt, worker in self.rows("claimed", "running")
        )
        return c.Finish(now, items, inherits=self.later)

    def expire(self) -> c.Command:
        items = tuple(c.Lapse(row[0], row[2], "lease_lapsed", row[3], self.later) for row in self.rows("running"))
        return c.Expire(self.queue.now, items)

    def release(self) -> c.Command:
        return c.Release(self.queue.now, self.ids("claimed", "running"), "by hand")

    def cancel(self) -> c.Command:
        return c.Cancel(self.queue.now, self.ids("waiting", "pending", "running"), "by hand")

    def retry(self) -> c.Command:
        return c.Retry(self.queue.now, self.ids("failed", "cancelled")[0])

    def retry_many(self) -> c.Command:
        return c.RetryMany(self.queue.now, self.ids("failed"))

    def wake(self) -> c.Command:
        return c.Wake(self.queue.now, self.dice.choice([3, 1_000]))

    def clear(self) -> c.Command:
        return c.Clear(self.queue.now, self.dice.randrange(self.made + 1), self.dice.choice([True, False]), 20)

    def prune(self) -> c.Command:
        states = self.dice.choice([("completed", "cancelled"), ("failed",)])
        return c.Prune(self.queue.now, states, self.queue.now - 60_000, self.dice.choice([-1, 30]), 40)

    def forget(self) -> c.Command:
        return c.ForgetWorkers(self.queue.now, (self.dice.choice(WORKERS),), "silent")

    def put(self) -> c.Command:
        return c.PutSchedule(self.queue.now, "nightly", '{"cron":"0 3 * * *"}', "api", self.dice.randrange(1, 3))

    def run(self) -> c.Command:
        jobs = tuple(self.job([]) for _ in range(self.dice.choice([1, 3])))
        return c.RunSchedule(self.queue.now, "nightly", self.dice.randrange(1, 3), self.dice.randrange(1, 3), jobs, "")


def applied(build: Path, entries: list[tuple[int, int, bytes]], at_once: int) -> tuple[Any, dict[str, Any]]:
    """Return the result and events of each entry in a build, and the final tables."""
    process = subprocess.run(
        [sys.executable, "-P", "-c", APPLY],
        input=msgpack.packb((at_once, entries)),
        env={**os.environ, "PYTHONPATH": str(build)},
        stdout=subprocess.PIPE,
        check=True,
    )
    done, tables = msgpack.unpackb(process.stdout, use_list=False)
    return done, tables


def journal_with_files(seed: int) -> list[tuple[int, int, bytes]]:
    """Snapshots, checkpoints and results with warnings, each with a random choice of its flags.
    The jobs publish, run as gangs, are cancelled or preempted, and print lines that look like warnings."""
    dice, queue, kinds = Random(seed), Queue(), list(job_warnings.CATALOGUE.values())

    def flags(*names: str) -> dict[str, Any]:
        return dict.fromkeys(names[: dice.randint(0, len(names))], True)

    def tree() -> Outputs:
        return Outputs(dice.choice("abcd") * 64, 1, 1)

    def save(id: str, attempt: int, workers: Sequence[str]) -> None:
        saved = json.dumps({"name": "step", **tree()._asdict()}).encode()
        queue.apply(c.Begin(queue.now, workers[0], (c.Began(id, attempt, queue.now, saved=saved),)))
        for _ in range(dice.randrange(4)):
            doubt, after_ms = dice.choice(["", "", "a file is open"]), dice.randrange(3)
            members = (Snapshot(tree(), resumes=True, doubt=doubt, saved_after_ms=after_ms).packed() for _ in workers)
            item = c.JobSnapshot(id, attempt, queue.now, tuple(members))
            queue.apply(c.KeepSnapshots(queue.now, (item,), **flags("by_attempt", "ranks", "knows_flaws")))

    def finish(id: str, attempt: int, worker: str) -> None:
        ok = dice.random() < 0.6
        warnings = [kind(f"text {dice.randrange(3)}") for kind in dice.sample(kinds, dice.choice([0, 1, 3, 12]))]
        printed = dice.choice(["", "\n", "; rank 1 of attempt 1: "]).join(["x", dice.choice(kinds).prefix, ""])
        error = error_text.joined([None if ok else f"exit code 1: {printed}", *job_warnings.messages(warnings)])
        cause = "exit" if ok else dice.choice(["exit", "preempted"])
        done = c.AttemptDone(id, attempt, worker, ok, None, error, 0 if ok else dice.choice([1, 2]), True, 1, cause)
        details = dice.choice([None, c.Details(warnings=warnings)])
        done = done._replace(outputs=tree().packed(dice.choice([None, tree()]), "TIMES"), details=details)
        rulings = (c.Ruling(id, attempt, worker, is_last=dice.random() < 0.2, ending="it would recur"),)
        chosen = flags("inherits", "gang_warnings", "late_outputs", "projects", "lineage", "times")
        queue.apply(c.Finish(queue.now, (done,), rulings=rulings, **chosen))

    spec = b'{"command":["true"],"publish":"model","publisher":{"user":"","only_own":false}}'
    for seq in range(1, 150):
        id, workers = f"j{seq}", WORKERS[: dice.choice([1, 3])]
        needs = {"nodes": len(workers)} if len(workers) > 1 else {}
        needs |= {"features": ["publish_outputs"]} if dice.random() < 0.5 else {}
        queue.submit(new_job(id, spec=spec, requires=json.dumps(needs, separators=(",", ":")), no_retry="2"))
        for attempt in (1, 2):
            gang = c.ClaimGang(queue.now, seq, tuple(c.Place(worker, None) for worker in workers))
            queue.apply(gang if len(workers) > 1 else c.Claim(queue.now, workers[0], (c.Pick(seq, None),)))
            save(id, attempt, workers)
            if dice.random() < 0.1:
                queue.apply(c.Cancel(queue.now, (id,), "by hand"))
            for worker in workers:
                finish(id, attempt, worker)
        if dice.random() < 0.3:
            queue.apply(c.DropFiles(queue.now, "model", dice.randrange(9), **flags("by_hand")))
            put = c.PutFiles(queue.now, "model", *tree(), "data", (), 0, dice.choice([0, 3]), **flags("numbers_once"))
            queue.apply(put)
    return queue.entries


def journal_with_recurring_work(seed: int) -> list[tuple[int, int, bytes]]:
    """Jobs of series, a loop and a schedule that mostly fail, under changing definitions."""
    dice, queue, digest = Random(seed), Queue(), ""
    queue.apply(c.PutSchedule(queue.now, "nightly", '{"cron":"0 3 * * *"}', "api", 1))
    due, unfinished = 1, []
    for seq in range(1, 300):
        queue.now += dice.choice([0, 1_000])
        if not digest or dice.random() < 0.02:
            digest = f"d{seq}"
            queue.apply(c.Watch(queue.now, (c.Watched("kind", "play", digest), c.Watched("loop", "loops/x", digest))))
        id, value, work = f"j{seq}", str(dice.randrange(12)), dice.random()
        if work < 0.1:
            queue.submit(new_job(id, group="loops/x", unique_key=f"loops/x/1/{id}/last"))
        elif work < 0.2:
            queue.apply(c.RunSchedule(queue.now, "nightly", due, due + 1, (new_job(id),), "", is_counted=True))
            due += 1
        else:
            mark = {"key": f"play n={value}", "params": {"n": value}, "by": "populator", "definition": digest}
            spec = json.dumps({"command": ["true"], "series": mark}, separators=(",", ":"))
            queue.submit(new_job(id, kind="play", spec=spec.encode()))
        unfinished.append(id)
        if len(unfinished) > 5:
            id = unfinished.pop(dice.randrange(5))
            if dice.random() < 0.2:
                queue.apply(c.Cancel(queue.now, (id,), causes.ROLLED_BACK))
            else:
                queue.claim(id)
                queue.finish(id, ok=dice.random() < 0.1, retryable=False)
    return queue.entries


JOURNALS: dict[str, Callable[[int], list[tuple[int, int, bytes]]]] = {
    "without flags": lambda seed: Journal(seed, later=False).queue.entries,
    "with flags": lambda seed: Journal(seed, later=True).queue.entries,
    "with files": journal_with_files,
    "with recurring work": journal_with_recurring_work,
}


@pytest.fixture(scope="module")
def previous_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack(PREVIOUS_RELEASE, tmp_path_factory.mktemp("release"))


@pytest.mark.parametrize("journal", JOURNALS)
def test_previous_release_applies_the_same_entries_identically(journal: str, previous_release: Path) -> None:
    for seed in SEEDS:
        entries = JOURNALS[journal](seed)
        their_results, their_tables = applied(previous_release, entries, at_once=1)
        results, tables = applied(ROOT, entries, at_once=7)
        for table, rows in their_tables.items():
            assert tables[table] == rows, f"{table}, after journal {seed}"
        assert results == their_results
