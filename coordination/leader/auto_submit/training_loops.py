"""Runs the training loops of ``config/jobs.yaml`` on the leader, by executing the steps that `iterations` chooses.

A loop's state is in the queue, so it survives a change of leader. Each iteration is submitted once, because a new
leader has applied all earlier entries and sees their jobs. A submission is repeated only if its outcome is unknown, and
then with the same idempotency key.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from coordination.causes import ABANDONED, broken_dependency_in
from coordination.errors import InvalidInput, OutcomeUnknown, Refused
from coordination.jobs.definition_digests import of_definition
from coordination.jobs.training_loops import KEPT_VERSIONS, MAX_JOBS, TrainingLoop, name_of
from coordination.leader.auto_submit import iterations
from coordination.leader.auto_submit.delays import next_in, time_left
from coordination.leader.auto_submit.population import REPORT_AFTER_FAILURES
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.reports import REPORTED_MS
from coordination.queue import commands as c
from coordination.queue.tables.streaks import LOOP
from coordination.reads.reader import QueueReader
from coordination.wording import count

AGAIN_SECONDS = 0.5
REPORTED_SECONDS = 60.0  # by this time in a term, the nodes have reported their files
REMEDY = "retry it unchanged, apply a changed definition, or repeat the iteration: p2pctl jobs populate --force"
_ENDED = {"failed": "failed", "cancelled": "been cancelled"}


class _Waits(Exception):
    """The loop cannot advance now, but needs no intervention."""


class TrainingLoopRunner:
    """Calls must not overlap."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._kept: dict[str, str] = {}  # loop -> the last job whose outputs were offered as its state
        self._definition = ""  # the digest of the one whose loops the present turn advances
        self.why: dict[str, str] = {}  # status message by group
        self.paused: list[str] = []  # a message for each loop that needs an operator
        self.paused_groups: set[str] = set()  # of those loops
        self._awaited: dict[str, str] = {}  # loop -> the last job of the iteration that is under way
        self._reached: dict[str, int] = {}  # group -> iterations, of the loops that are under way
        self.on_ready: Callable[[], None] = lambda: None  # called when an iteration has completed
        dispatcher.hooks.jobs_completed.append(self._completed)

    def _completed(self, jobs: Sequence[str]) -> None:
        if not set(self._awaited.values()).isdisjoint(jobs):
            self.on_ready()

    async def turn(self, *, force: bool = False) -> int:
        """Advances every loop as far as possible, and returns the number of submitted jobs. `force` restarts failed
        iterations."""
        if not self._dispatcher.leads:
            return 0
        added, self.paused, self.paused_groups = 0, [], set()
        self._reached.clear()
        self._definition = of_definition(self._dispatcher.kinds)
        for name, loop in sorted(self._dispatcher.kinds.loops.items()):
            try:
                added += await self._advance(name, loop, force=force)
            except _Waits as waits:
                self.why[name_of(name)] = f"waits: {waits}"
            except (InvalidInput, Refused, OutcomeUnknown) as error:  # the other loops continue
                self._pause(name, f"cannot continue: {error}")
        self._dispatcher.placement.weigh_groups(iterations.weights_of(self._reached))
        return added

    def _pause(self, name: str, why: str) -> None:
        self.why[name_of(name)] = why
        self.paused.append(f"loop {name} {why}")
        self.paused_groups.add(name_of(name))

    async def _advance(self, name: str, loop: TrainingLoop, *, force: bool) -> int:
        progress, last = await self._dispatcher.ask(
            lambda reader: (
                iterations.LoopProgress.of(loop, reader.files.find(name_of(name), 0)),
                _last_job(reader, name),
            )
        )
        step, trouble = iterations.next_step(loop, progress, last, self._kept.get(name, "")), ""
        if last is not None and step is iterations.IterationStep.KEEP:
            trouble = await self._keep(name, loop, last)
            if not trouble:
                return await self._advance(name, loop, force=force)
        if last is not None and step is iterations.IterationStep.PAUSED:
            trouble = await self._what_failed(last.record)
        if step is iterations.IterationStep.START:
            return await self._start(name, loop, progress, last)
        if last is not None and trouble:
            return await self._after_failure(name, loop, progress, last, trouble, force=force)
        self.why[name_of(name)] = progress.in_words(loop, is_over=step is iterations.IterationStep.OVER)
        if last is not None and step is not iterations.IterationStep.OVER:
            self._awaited[name], self._reached[name_of(name)] = last.id, progress.iteration
        return 0

    async def _after_failure(
        self,
        name: str,
        loop: TrainingLoop,
        progress: iterations.LoopProgress,
        last: iterations.LastJob,
        trouble: str,
        *,
        force: bool,
    ) -> int:
        """Repeats the iteration, or says why the loop waits."""
        streak = await self._dispatcher.ask(lambda reader: reader.streaks.of_type(LOOP).get(name_of(name)))
        failures = streak.failures if streak else 0
        applied, now = self._dispatcher.definitions.applied, self._dispatcher.now_ms()
        left = iterations.repeat_in(loop, last, failures, self._definition, applied.at_ms if applied else 0, now)
        if force or left == 0:
            if progress.is_enough(loop):  # the changed definition has a lower `until`
                self.why[name_of(name)] = progress.in_words(loop, is_over=True)
                return 0
            return await self._start(name, loop, progress, last)
        if left is None:
            remedy = f"; {REMEDY}" if last.state != "completed" else ""
            self._pause(name, f"is paused in iteration {last.iteration}: {trouble}{remedy}")
            return 0
        in_a_row = f" {count(failures, 'time')} in a row, most recently" if failures > 1 else ""
        why = f"has failed{in_a_row} in iteration {last.iteration}, {next_in(left)}: {trouble}"
        self.why[name_of(name)] = why
        if not failures or failures >= REPORT_AFTER_FAILURES:  # no other alert has a failure that the queue did not see
            self._pause(name, why)
        return 0

    async def _keep(self, name: str, loop: TrainingLoop, last: iterations.LastJob) -> str:
        """Offers the last job's outputs as the next state. If a user has changed the state meanwhile, the queue leaves
        it as it is. Returns an error message, or ""."""
        left = next((output for output in last.record["outputs"] if output["ok"]), None)
        if left is None:
            return f"job {last.id} wrote nothing to $P2P_OUTPUT_DIR"
        if not self._dispatcher.files.holders(left["root"]):
            age = self._dispatcher.now_ms() / 1000 - (last.record["finished_at"] or 0)
            is_new = time_left(REPORTED_MS / 1000, age) > 0
            if is_new:  # a busy node reports a moment late
                asyncio.get_running_loop().call_later(AGAIN_SECONDS, self.on_ready)
            if is_new or self._dispatcher.led_for_seconds() < REPORTED_SECONDS:
                raise _Waits(f"no node has reported the outputs of job {last.id} to this leader yet")
            return f"no node has the outputs of job {last.id}"
        command = c.PutFiles(
            self._dispatcher.now_ms(),
            name_of(name),
            left["root"],
            left["size"],
            left["files"],
            kind="loop",
            tags=iterations.tags_of(loop, last)
            + await self._dispatcher.ask(lambda reader: reader.sources.origin_tags(last.id)),
            copies=0,
            keep=await self._dispatcher.trimmer.usable_keep(KEPT_VERSIONS),
            numbers_once=True,
            job=last.id,
            times=left.get("times", ""),
            descent=True,
        )
        await self._dispatcher.propose(command)
        self._kept[name] = last.id
        return ""

    async def _what_failed(self, record: Mapping[str, Any]) -> str:
        """Why an iteration has not completed, or "" if it continues. Jobs that were cancelled because a dependency
        failed are retried here once a user has retried that dependency."""
        found, is_mended = await self._dispatcher.ask(lambda reader: culprit(reader, record))
        if is_mended:
            try:
                await self._dispatcher.operator.retry(found["id"], key="")
                return ""
            except Refused as refused:
                return f"{found['id']} cannot be retried: {refused}"
        why = (found.get("error") or found["reason"] or "no reason is known").strip().splitlines()[-1]
        return f"{found['id']} has {_ENDED[found['state']]}: {why[:200]}"

    async def _start(
        self, name: str, loop: TrainingLoop, progress: iterations.LoopProgress, last: iterations.LastJob | None
    ) -> int:
        """Submits the next iteration, after cancelling the rest of an abandoned one."""
        for job in loop.jobs:
            if why := self._dispatcher.trimmer.why_job_waits(job):
                raise _Waits(why)
        if last is not None and last.state != "completed":
            keys = iterations.keys_of(MAX_JOBS, last.batch)  # an earlier definition may have had more jobs
            left = await self._dispatcher.ask(lambda reader: reader.holders(keys))
            if left:
                await self._dispatcher.operator.cancel([*left.values()], ABANDONED, key="")
        added = await self._submit(name, loop, progress, after=last.id if last is not None else "new")
        self.why[name_of(name)] = progress.in_words(loop)
        self._reached[name_of(name)] = progress.iteration
        return added

    async def _submit(self, name: str, loop: TrainingLoop, progress: iterations.LoopProgress, *, after: str) -> int:
        """`after` is the last job of the previous iteration. It keeps the keys unique even if a restarted loop reaches
        the same iteration and version again."""
        batch = f"{name_of(name)}/{progress.iteration + 1}/{after}"
        answer = await self._dispatcher.submitter.submit(
            iterations.jobs_of(name, loop, f"{batch}+{self._definition}", progress),
            batch=True,
            key=batch,
            digest="",
            user=f"loop {name}",
            by="recurring",
        )
        newest = self._awaited[name] = answer["ids"][-1]
        if not any(answer["created"]) and not await self._dispatcher.ask(lambda reader: reader.states([newest])):
            # The key is remembered for a day, but in a busy queue its jobs may be deleted sooner.
            return await self._submit(name, loop, progress, after=newest)
        return sum(answer["created"])


def _last_job(reader: QueueReader, name: str) -> iterations.LastJob | None:
    record = reader.last_of_loop(name_of(name))
    if record is None:
        return None
    was_called_off = record["state"] == "cancelled" and reader.streaks.was_called_off(record["id"])
    return iterations.LastJob.of(record, was_called_off=was_called_off)


def culprit(reader: QueueReader, record: Mapping[str, Any]) -> tuple[Mapping[str, Any], bool]:
    """The job or array whose failure cancelled this job (or the job itself), and whether that dependency has since been
    retried."""
    while id := broken_dependency_in(record["reason"] or ""):
        above = reader.job(id, history=False) or reader.array(id)
        if above is None or above["state"] not in _ENDED:
            return record, above is not None
        members, _ = reader.jobs(filters={"state": "failed"}, limit=1, before=None, array=above["id"])
        record = members[0] if members else above
    return record, False
