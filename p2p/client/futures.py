"""What `Client` gives back: futures, as `concurrent.futures` has them, whose work is a job of the cluster.

`Job` is one job, a command or a function call. `Map` is an array of jobs that run many calls. Both outlive this
process: `Client.job` makes them again from the id.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar
from urllib.parse import quote

from coordination.job_warnings import explains_failure
from p2p.client.calls import Failed, outcomes_of, value_of

if TYPE_CHECKING:
    from p2p.client.client import Client

T = TypeVar("T")
Record = dict[str, Any]


class JobFailed(Failed):
    """A job has failed or was cancelled. `record` has all that the cluster knows of it."""

    def __init__(self, record: Record) -> None:
        what = f"job {record.get('id')} {record['state']}" if record["state"] != "gone" else f"job {record.get('id')}"
        super().__init__(f"{what}: {record.get('error') or record.get('reason') or 'no reason is known'}")
        self.record = record


class Call(Future[T]):
    """One function call; `job` is the id of the job that runs it, "" until it is submitted."""

    def __init__(self) -> None:
        super().__init__()
        self.job = ""
        self._settling = threading.RLock()

    def __await__(self) -> Generator[Any, None, T]:
        return asyncio.wrap_future(self).__await__()

    def cancel(self) -> bool:
        """Whoever waits for it is told at once, whatever becomes of its job."""
        with self._settling:
            was, is_cancelled = self.cancelled(), super().cancel()
            if is_cancelled and not was:
                self.set_running_or_notify_cancel()
            return is_cancelled

    def settle(self, find: Callable[[], T]) -> None:
        """Takes what `find` returns or raises, unless the call has ended or was cancelled."""
        with self._settling:
            if self.done():
                return
            self.set_running_or_notify_cancel()
        try:
            self.set_result(find())
        except BaseException as error:
            self.set_exception(error)

    def give_up(self, error: BaseException) -> None:
        def fail() -> T:
            raise error

        self.settle(fail)


class Job(Call[T]):
    """A job. Its `result()` is what the function has returned, or what a command wrote to ``result.json``; it raises
    what the function raised, or `JobFailed`."""

    def __init__(self, client: Client, id: str, *, is_call: bool) -> None:
        super().__init__()
        self._client, self.id, self.job, self._is_call = client, id, id, is_call
        self._reported_at, self._cancels = 0.0, False

    def __repr__(self) -> str:
        return f"<Job {self.id}>"

    def record(self) -> Record:
        """All that the cluster knows of it now."""
        return self._client.connection.get(f"/jobs/{quote(self.id, safe='')}")

    def reports(self) -> list[Record]:
        """What it has reported (`p2p.report`) since this was last asked: ``[{"at", "attempt", "numbers"}]``."""
        found = self._client.reports(self.id, self._reported_at)
        self._reported_at = found[-1]["at"] if found else self._reported_at
        return found

    def cancel(self) -> bool:
        """Ends it on the cluster; False if it had ended."""
        self._cancels = True
        if self.cancelled() or self._client.cancel(self):
            super().cancel()
            return True
        self._cancels = False
        return False

    def ended(self, record: Record) -> bool:
        """Takes the record of the job that has ended."""
        if self._cancels and record["state"] == "cancelled":
            super().cancel()
        elif self._is_call and record["array"] is None:
            settle([self], record, self._client)
        elif self._is_call:  # one of a map: it may have several
            self.settle(lambda: list(map(value_of, _outcomes(record, self._client))))  # type: ignore[arg-type, return-value]
        elif record["state"] == "completed":
            self.settle(lambda: record["result"])
        else:
            self.give_up(JobFailed(record))
        return True


class Map(Sequence[T], Generic[T]):
    """The results of many calls of a function, in their order: iterating waits for each. `calls` are their futures."""

    def __init__(self, client: Client, id: str, members: Sequence[Sequence[Call[T]]]) -> None:
        self._client, self.id, self._members = client, id, members
        self.calls = [call for calls in members for call in calls]
        for index, calls in enumerate(members):
            for call in calls:
                call.job = f"{id}.{index}"
                call.add_done_callback(partial(self._cancelled, index))

    def __repr__(self) -> str:
        return f"<Map {self.id}: {len(self)} calls>"

    def __len__(self) -> int:
        return len(self.calls)

    def __getitem__(self, at: Any) -> Any:
        return [call.result() for call in self.calls[at]] if isinstance(at, slice) else self.calls[at].result()

    def __iter__(self) -> Iterator[T]:
        for call in self._client.showing(self.calls):
            yield call.result()

    def result(self, timeout: float | None = None) -> list[T]:
        """All results. Raises what the first call raised that did, and TimeoutError."""
        self._client.wait(self, timeout)
        return [call.result(0) for call in self.calls]

    def cancel(self) -> bool:
        """Ends all that has not ended; False if everything had."""
        return self._client.cancel(self)

    def _cancelled(self, index: int, call: Future[T]) -> None:
        """Ends a job of which nobody wants anything any more."""
        if call.cancelled() and all(one.cancelled() for one in self._members[index]):
            self._client.cancel(f"{self.id}.{index}")

    def ended(self, record: Record) -> bool:
        """Takes the record of a member that has ended, or of the whole array."""
        if "counts" in record:  # all of it: what is in no record was never made
            for member in self._client.members(self.id):
                if member["finished_at"] is not None:
                    self.ended(member)
        if "counts" in record or record["state"] == "gone":
            for call in self.calls:
                call.give_up(JobFailed(record))
            return True
        settle(self._members[record["array"]["index"]], record, self._client)
        return all(call.done() for call in self.calls)


def settle(calls: Sequence[Call[Any]], record: Record, client: Client) -> None:
    """Gives each call of a job what came of it."""
    if all(call.done() for call in calls):
        return  # a job may be told of twice
    try:
        for call, outcome in zip(calls, _outcomes(record, client), strict=True):
            call.settle(partial(_value_of, outcome, record))
    except Exception as error:
        for call in calls:
            call.give_up(error)


def _value_of(outcome: Record, record: Record) -> Any:
    """What a call has returned. If it raised, the exception has a note for each file that its job was missing."""
    try:
        return value_of(outcome)
    except Exception as error:
        if "calls" not in record["result"] or isinstance(error, OSError | ImportError):  # else another call missed it
            for hint in filter(explains_failure, record.get("warnings") or ()):
                error.add_note(f"job {record['id']}: {hint}")
        raise


def _outcomes(record: Record, client: Client) -> list[Record]:
    """What came of each call of a job that has ended. Raises JobFailed."""
    if record["result"] is None:
        raise JobFailed(record)
    return outcomes_of(record["result"], lambda name: client.file(record["id"], name))
