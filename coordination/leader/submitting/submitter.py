"""Accepts submissions: checks them against the queue and the voters, and proposes their entries."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from coordination.errors import OutcomeUnknown, Refused
from coordination.jobs import series
from coordination.jobs.values.indexes import parse
from coordination.leader.core import LeaderCore
from coordination.leader.permissions import quota_rules, trust_rules, trust_warnings
from coordination.leader.proposals import MOST_ITEMS, TOGETHER
from coordination.leader.sources import ended_services
from coordination.leader.space import space_holds
from coordination.leader.submitting import components, image_tags, job_credentials, named_files
from coordination.leader.submitting.batches import laid_out, parts_of
from coordination.leader.submitting.cache import CacheLookups, with_rerun_keys
from coordination.leader.submitting.named_files import Found
from coordination.leader.submitting.submission import Precedent, Submission
from coordination.leader.submitting.user_names import check_shares
from coordination.leader.submitting.validator import Validator, are_quick
from coordination.queue import commands as c

LAY_TRIES = 3  # for a large batch whose unique keys keep changing; after that, its entry does all the work
HAND_OVER_SECONDS = 0.02  # how long the response to a submission lets the job's start go first

_DISK_LOW = (
    "the disk is nearly full on the leader, and no voter with room has taken over. Submissions are rejected, but "
    "running jobs continue. To see which nodes need space: p2pctl cluster alerts"
)


class Submitter:
    def __init__(self, leader: LeaderCore, max_unfinished: int) -> None:
        self._leader, self._clock, self._state = leader, leader.clock, leader.state
        self._max_unfinished = max_unfinished
        self._precedent: Precedent | None = None  # the job that was submitted last
        self.disk_low = False  # set by the health monitor; submissions then get 507
        self.validator = Validator()

    async def submit(
        self,
        bodies: Iterable[Any],
        *,
        batch: bool,
        key: str,
        digest: str,
        env: Mapping[str, str] | None = None,
        user: str | None = None,
        check_quota: bool = False,
        indirect: bool = False,
        by: series.Submitter = "user",
    ) -> Any:
        """Validates and queues jobs, all or none: ``{"ids", "created"}``. Raises InvalidInput or Refused. With
        `check_quota`, a job that could never start within its quota is rejected instead of queued."""
        leader = self._leader
        leader.check_leads()
        if self.disk_low:
            raise Refused(507, _DISK_LOW)
        is_quick = are_quick(bodies)
        submission = Submission(
            leader.kinds,
            self._clock.now_ms(),
            batch=batch,
            env=env,
            nodes=leader.nodes() if is_quick else list(leader.nodes()),
            user=user,
            indirect=indirect,
            by=by,
            definition_version=leader.definition_version,
            voters=leader.voters(),
        )
        submission.follow(self._precedent)
        await self.validator.run(partial(submission.add_all, bodies), is_quick=is_quick)
        self._precedent = submission.precedent
        if submission.steps:
            await leader.ask(submission.steps.check)
        shares = not (submission.with_cache or submission.reruns)  # their keys include their dependencies
        finish = partial(submission.finish, lists=shares, files=await self.versions_of(submission))
        jobs, lists = await self.validator.run(finish, is_quick=is_quick or not submission.has_links)
        if submission.secrets:
            await leader.secrets().check(submission.secrets)
        if submission.shares:
            submission.steps.warnings += await leader.ask(partial(check_shares, submission.shares))
        if check_quota:
            quota_rules.check_jobs(leader.rounds.planner.quotas, jobs, batch=batch)
        jobs = await job_credentials.sealed(leader, self.validator, jobs, is_quick=is_quick)
        jobs, about_images = image_tags.prepared(leader, jobs)
        if submission.originals:
            jobs, about_secrets = await leader.ask(partial(trust_rules.with_authors, jobs, submission.originals))
            submission.steps.warnings += about_secrets
        submission.steps.warnings += trust_warnings.of_jobs(
            leader.rounds.trust, leader.rounds.planner, jobs, leader.hooks.possible_nodes
        )
        if submission.continued:
            jobs, about_earlier = await leader.ask(partial(components.with_earlier_files, jobs, submission.continued))
            submission.steps.warnings += about_earlier
        if submission.reruns:
            jobs = await leader.ask(partial(with_rerun_keys, jobs, submission.reruns))
        if submission.service_keys:
            exits = ended_services.ExitingServices.of(leader)
            submission.steps.warnings += await leader.ask(partial(ended_services.warnings, jobs, exits))
        reuse = CacheLookups(leader, jobs, submission.with_cache, key) if submission.with_cache else None
        jobs = await reuse.remaining() if reuse else jobs
        if by == "user":  # recurring jobs wait in the queue instead
            space_holds.check_jobs(leader.rounds.planner.holds, jobs)
        result = await self._create(jobs, lists, key, digest)
        for describe in leader.hooks.describe_notify if submission.notify else ():
            result = {**result, **describe(submission.notify)}
        if warnings := [*submission.warnings, *submission.steps.warnings, *about_images]:
            result = {**result, "warnings": [*warnings, *result.get("warnings", ())]}
        return reuse.response(result) if reuse else result

    async def _create(self, jobs: tuple[c.NewJob, ...], lists: tuple[c.Needs, ...], key: str, digest: str) -> Any:
        unfinished = self._state.unfinished_total + self._state.array_backlog
        if unfinished + sum(parse(job.array).size if job.array else 1 for job in jobs) > self._max_unfinished:
            raise Refused(429, f"the queue holds {unfinished} unfinished jobs; try again later")
        if not jobs:
            return {"ids": [], "created": []}
        command = c.Submit(self._clock.now_ms(), jobs, key, digest, bounded=True, lists=lists)
        result = await (self._submit_large(command) if len(parts_of(jobs, lists)) > 1 else self._submit_small(command))
        try:
            await self._leader.finish_batches()
        except Refused as refused:  # the next leader has the jobs, and creates them
            raise OutcomeUnknown("the jobs are still being created; retry with the same idempotency key") from refused
        return result

    async def number_of(self, id: str) -> int | None:
        """The number of a submitted job or array, or None if its record has been deleted."""
        return self._state.recent_numbers.get(id) or await self._leader.ask(lambda reader: reader.numbers.of(id))

    async def versions_of(self, submission: Submission) -> dict[str, Found]:
        """Resolves the named files that these jobs use as inputs. Raises InvalidInput for an unknown name."""
        named = submission.named_files
        if not named:
            return {}
        kinds, expected = self._leader.kinds, submission.expected_names
        found, warnings = await self._leader.ask(
            partial(
                named_files.look_up,
                named,
                self._clock.now_ms(),
                kinds,
                expected,
                awaited=submission.awaited_by_services,
            )
        )
        submission.steps.warnings += warnings
        return found

    async def _submit_small(self, command: c.Submit) -> Any:
        """Submits a batch that fits into one entry.

        If it is a single job that a waiting worker can take, the claim is written together with it, which saves one
        disk write. The claim names the job by its number, which is known only while nothing else is queued or proposed.
        """
        leader = self._leader
        state, proposals, job = self._state, leader.proposals, command.jobs[0]
        alone = len(command.jobs) == 1 and not (proposals.under_way or state.pending_total or state.is_behind)
        placed = leader.rounds.place_new(state.next_number, job) if alone and c.is_plain(job) else None
        if placed is None:
            return await leader.propose(command)
        try:
            submitted, claimed = proposals.send_together([command, placed.claim], leader.voters().level)
        except Exception as error:
            placed.settle(_raise(error))
            raise
        handed_over = placed.settle(proposals.answer(claimed))
        result = await proposals.answer(submitted)
        await asyncio.wait([handed_over], timeout=HAND_OVER_SECONDS)
        return result

    async def _submit_large(self, command: c.Submit) -> Any:
        """Submits a batch that is cut into parts: see `batches`."""
        leader = self._leader
        async with leader.forgetting:
            for _ in range(LAY_TRIES):
                lay, made = await laid_out(command, leader.ask, self.validator)
                making = [c.Wake(self._clock.now_ms(), 0)] * min(len(lay.parts), TOGETHER)
                laid, *_ = await leader.send_together([lay, *making])
                result = await leader.proposals.answer(laid)
                if result is True:
                    return {**made.remembered(), "created": made.created}
                if result is not False:
                    return result
        return await leader.propose(replace(command, at_once=MOST_ITEMS))


async def _raise(error: Exception) -> None:
    raise error
