"""Reads what the queue has recorded about the attempts of jobs. Runs on the thread of a `QueueReader`."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import cache
from typing import Any

from coordination.jobs.experiments.timeline import Part, Timeline
from coordination.jobs.records import ArraySummary, JobRecord
from coordination.queue import traits
from coordination.queue.specs import parsed
from coordination.queue.tables import attempt_notes, resume_checks
from coordination.queue.tables.snapshots import recorded
from coordination.reads.timeline import slow_nodes
from coordination.reads.timeline.account import Account, RecordedJob
from coordination.reads.timeline.slow_nodes import ComparableRun, SlowNode
from coordination.reads.tries import Transition

DAY_MS = 86_400_000
LONG_SECONDS = 60.0  # a job with one undisturbed attempt has a timeline once it has run this long
MOST_SUMMED, MOST_COMPARED = 500, 1_000  # jobs, and attempts
SCANNED = 20_000  # newest notes
_STEPS = "SELECT * FROM history WHERE seq = ?1 UNION SELECT * FROM long_history WHERE seq = ?1 ORDER BY n DESC"
_JOB = (
    "SELECT max_attempts, json_extract(CAST(spec AS TEXT), '$.cwd', '$.working_dir', '$.folder') "
    "FROM jobs WHERE seq = ?"
)
_NOTES = f"attempt_notes WHERE facts <> '{attempt_notes.ONLY_CONFINED}'"
_RECENT = f"""
SELECT seq, kind FROM (SELECT DISTINCT seq FROM {_NOTES} ORDER BY seq DESC LIMIT {SCANNED}) CROSS JOIN jobs
USING (seq) WHERE finished_ms IS NULL OR finished_ms > ?
ORDER BY finished_ms IS NULL DESC, finished_ms DESC LIMIT {MOST_SUMMED}"""  # noqa: S608 - numbers
_RUNS = f"""
SELECT id, n.attempt, facts, spec, coalesce(asked, requires), j.attempt = 1 AND state = 'completed' AND reason IS NULL
FROM (SELECT * FROM {_NOTES} ORDER BY seq DESC LIMIT {SCANNED}) n CROSS JOIN jobs j USING (seq)
CROSS JOIN shapes USING (shape) WHERE json_extract(facts, '$.gpu') IS NOT NULL AND json_extract(facts, '$.noted') > ?
LIMIT {MOST_COMPARED}"""  # noqa: S608 - numbers


class TimelineReads:
    def __init__(self, run: Callable[..., Any], array: Callable[[str], ArraySummary | None]) -> None:
        self._run, self._array = run, array

    def of_job(self, job: JobRecord, now_ms: int) -> Timeline | None:
        """None, at no cost, for a job that has not started, or is short and had one undisturbed attempt."""
        is_disturbed = job["attempt"] > 1 or job["state"] in ("waiting", "pending")
        seconds = (job["finished_at"] or now_ms / 1000) - (job["claimed_at"] or now_ms / 1000)
        if not job["attempt"] or job.get("interactive") or not (is_disturbed or seconds >= LONG_SECONDS):
            return None
        account = self._account(job["number"], now_ms)
        return None if account is None else account.timeline()

    def totals(self, now_ms: int) -> dict[str, Counter[Part]]:
        """The milliseconds by kind of the noted jobs that are unfinished, or finished in the last day."""
        totals = defaultdict[str, Counter[Part]](Counter)
        for seq, kind in self._run(_RECENT, (now_ms - DAY_MS,)).fetchall():
            if account := self._account(seq, now_ms):
                totals[kind].update(account.totals)
        return totals

    def slow_nodes(self, now_ms: int) -> list[SlowNode]:
        """By the attempts of the last week."""
        is_grid = cache(lambda id: "grid" in (self._array(id) or ()))
        runs = []
        for id, attempt, facts, spec, requires, is_whole in self._run(_RUNS, (now_ms - 7 * DAY_MS,)).fetchall():
            in_grid = "." in id and is_grid(id.partition(".")[0])
            work = slow_nodes.work_of(id, parsed(spec), json.loads(requires), in_grid=in_grid)
            if work is not None:
                runs.append(ComparableRun(id, attempt, work, json.loads(facts), bool(is_whole) and not in_grid))
        return slow_nodes.among(runs)

    def _account(self, seq: int, now_ms: int) -> Account | None:
        rows, steps = self._run(_STEPS, (seq,)).fetchall(), list[Transition]()
        for _, n, *step in rows:
            if n != rows[0][1] - len(steps):
                break
            steps.append(Transition(*step))
        if len(steps) < rows[0][1]:  # the oldest attempt may have lost its claim
            steps = [step for step in steps if step.attempt > steps[-1].attempt]
        if not any(step.state == "claimed" for step in steps):
            return None
        notes = attempt_notes.of_job(self._run, seq)
        for check in resume_checks.failed(self._run, seq):  # this knows all members of a gang
            notes.setdefault(check.attempt, {})["resumed"] = "restarted"
        snapshots = dict(self._run("SELECT attempt, at_ms FROM attempt_snapshots WHERE seq = ?", (seq,)).fetchall())
        max_attempts, folders = self._run(_JOB, (seq,)).fetchone()
        cwd, working_dir, has_folder = json.loads(folders)
        has_host_folder = (bool(cwd) and not working_dir) or has_folder is False
        saved = self._saved_after_ms(seq) if snapshots else {}
        return Account(
            RecordedJob(steps[::-1], notes, snapshots, traits.is_service(max_attempts), has_host_folder, saved), now_ms
        )

    def _saved_after_ms(self, seq: int) -> dict[int, int]:
        """Of the newest retained snapshot of each attempt."""
        return {
            snapshot.attempt: max(member.saved_after_ms for member in snapshot.members.values())
            for snapshot in reversed(recorded(self._run, seq))
        }
