"""The triggered jobs that the populator is about to submit, for `coordination.leader.term.expected_jobs`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from coordination.errors import InvalidInput, Refused
from coordination.jobs.states import FINISHED
from coordination.leader.auto_submit.population import KindCounts, SeriesState, wanted_of
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.submitting.submission import Submission
from coordination.leader.submitting.validator import are_quick
from coordination.queue import traits
from coordination.queue.commands import NewJob
from coordination.reads.reader import QueueReader

MOST_EXPECTED = 16  # jobs of one kind


async def expected_jobs(
    leader: Dispatcher, counts: Mapping[str, KindCounts], coming: Counter[str], totals: Mapping[str, int]
) -> dict[str, NewJob]:
    """By series, the valid jobs that are due by `counts`, once the `coming` versions have been published."""
    jobs = {}
    for name, kind in leader.kinds.by_name.items():
        if not kind.trigger or name not in counts:
            continue
        series = {key: _with_versions(state, coming) for key, state in counts[name].series.items()}
        want = wanted_of(name, kind, replace(counts[name], series=series), force=False, totals=totals)
        for body in want.jobs[:MOST_EXPECTED]:
            with suppress(InvalidInput, Refused):  # its submission reports that
                job = await _validated(leader, body)
                if not traits.is_component(job.requires):
                    jobs[kind.series(name, body["params"]).key] = job
    return jobs


async def coming_versions(leader: Dispatcher, storing: Collection[str]) -> Counter[str]:
    """By name, the versions that the jobs with these ids will publish, if every gate lets them."""

    def read(reader: QueueReader) -> Counter[str]:
        jobs = (reader.job(id, history=False) for id in storing)
        return Counter(job["publish"] for job in jobs if job and job["publish"] and job["state"] not in FINISHED)

    return await leader.ask(read) if storing else Counter()


def _with_versions(state: SeriesState, coming: Counter[str]) -> SeriesState:
    return replace(state, unused={name: (has + coming[name], needs) for name, (has, needs) in state.unused.items()})


async def _validated(leader: Dispatcher, body: dict[str, Any]) -> NewJob:
    submission = Submission(
        leader.kinds,
        leader.now_ms(),
        batch=False,
        nodes=list(leader.nodes()),
        user="populator",
        by="populator",
        definition_version=leader.definition_version,
        voters=leader.voters(),
    )
    await leader.submitter.validator.run(partial(submission.add, body), is_quick=are_quick([body]))
    jobs, _ = submission.finish(files=await leader.submitter.versions_of(submission))
    return jobs[0]
