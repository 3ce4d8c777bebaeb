"""Finds out whether anything will publish a name that has no version yet."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import cached_property

from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.leader.submitting.flows import Flow, flow_of_job, flows_of
from coordination.reads.reader import QueueReader


class FuturePublishers:
    """For one query of the `reader`. The `expected` names are known to have one."""

    def __init__(self, kinds: Kinds, expected: Collection[str], reader: QueueReader) -> None:
        self._kinds, self._expected, self._reader = kinds, expected, reader

    def exist_for(self, name: str) -> bool:
        if name in self._expected or any(flow.may_publish(name) for flow in self._flows):
            return True
        return name in self._of_unfinished_jobs

    @cached_property
    def _flows(self) -> list[Flow]:
        return [*_of_definition(self._kinds), *self._of_schedules()]

    @cached_property
    def _of_unfinished_jobs(self) -> set[str]:
        return self._reader.sources.names_to_be_published()

    def _of_schedules(self) -> Iterator[Flow]:
        """The queue also has those that users have created. Their kinds may have been removed since."""
        for row in self._reader.schedules():
            with suppress(InvalidInput, ValueError):
                job = JobSpec.model_validate(row["schedule"]["job"])
                yield flow_of_job(("schedules", row["name"], "job"), job, self._kinds)


def _of_definition(kinds: Kinds) -> Iterator[Flow]:
    """Users may submit any kind with params of their own. A node's own file need not have passed `checks.check`."""
    yield from (Flow(("kinds", name), name, False, (), kind.publish or "") for name, kind in kinds.by_name.items())
    with suppress(InvalidInput, ValueError):
        yield from flows_of(kinds)
