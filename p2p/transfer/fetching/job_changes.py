"""Polls the records of a job or an array for ``fetch --watch``.

After the first round only running and newly finished members are read, so the cost is independent of the array's size.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlencode

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, get_record, records_in

PAGE = 1_000
JsonObject = dict[str, Any]
Ask = Callable[[str], JsonObject]


def members_of(ask: Ask, array: str, **filters: str) -> Iterator[AnyRecord]:
    """The records of the array's members that have been created so far."""
    query = {"array": array, **filters, "limit": PAGE}
    while True:
        page = ask(f"/jobs?{urlencode(query)}")
        yield from records_in(page)
        if page["cursor"] is None:
            return
        query["cursor"] = page["cursor"]


class JobRecordWatch:
    """Follows one job or array. `record` is its newest record."""

    def __init__(self, ask: Ask, id: str) -> None:
        self._ask, self._id = ask, id
        self.record: AnyRecord = {}
        self._cursor = ""
        self._running: set[str] = set()

    @property
    def is_over(self) -> bool:
        return outcome.is_over(self.record)

    def all(self) -> Iterator[AnyRecord]:
        """The record of the job, or of every member."""
        self.record = get_record(self._ask, self._id)
        return members_of(self._ask, self._id) if "counts" in self.record else iter([self.record])

    def changed(self) -> Iterator[AnyRecord]:
        """The records that may have changed since the previous call. Of two records of a job, the later counts."""
        if self.is_over:
            return
        self.record = get_record(self._ask, self._id)
        if "counts" not in self.record:
            yield self.record
            return
        stopped, self._running = self._running, set()
        for member in members_of(self._ask, self._id, state="running"):
            self._running.add(member["id"])
            yield member
        if not self._cursor:
            for state in ("pending", "claimed"):  # they may have files of an earlier attempt
                yield from members_of(self._ask, self._id, state=state)
        for member in self._finished():
            stopped.discard(member["id"])
            self._running.discard(member["id"])
            yield member
        for id in stopped - self._running:
            yield get_record(self._ask, id)

    def _finished(self) -> Iterator[AnyRecord]:
        while True:
            before = self._cursor or "0"
            page = self._ask(f"/jobs?{urlencode({'ended_after': before, 'jobs': self._id, 'limit': PAGE})}")
            self._cursor = page["cursor"]
            yield from records_in(page)
            if not page["jobs"] or self._cursor == before:
                return
