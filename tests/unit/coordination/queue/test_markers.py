"""The queue decides by fields and by stored markers, and never by the messages that users read."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest

from coordination import causes, job_warnings
from coordination.jobs.values.services import UNLIMITED
from coordination.leader import node_maintenance
from coordination.leader.files.departures import FOR_REMOVAL
from coordination.queue import commands as c
from tests.unit.coordination.drive import T0, Queue, dump, new_job

KILLED = c.AttemptDone("s", 1, "w1", False, None, "boom", -9, False, 0, "exit: code 137")


def finish_entry(*fields: Any) -> bytes:
    return bytes(msgpack.packb((1, "Finish", T0, [("s", 1, "w1", False, None, "boom", -9, False, 0, *fields)])))


def with_service(**changes: Any) -> Queue:
    queue = Queue()
    queue.submit(new_job("s", max_attempts=UNLIMITED, backoff_ms=0, **changes))
    queue.claim("s")
    return queue


def test_final_failure_is_a_marker_in_the_cause() -> None:
    entry = finish_entry("exit: code 137 is not retried")
    assert c.encode(c.Finish(T0, (KILLED._replace(is_final=True),))) == entry
    decoded = c.decode(entry)
    assert isinstance(decoded, c.Finish) and decoded.items[0].is_final
    assert c.encode(decoded) == entry


def test_flag_has_no_position_of_its_own_in_an_entry() -> None:
    with pytest.raises(c.UnknownCommand):
        c.decode(finish_entry("exit", 0, None, None, None, None, None, True))


@pytest.mark.parametrize(("is_final", "state"), [(True, "failed"), (False, "pending")])
def test_flag_decides_whether_a_service_is_restarted(is_final: bool, state: str) -> None:
    queue = with_service()
    queue.apply(c.Finish(T0, (KILLED._replace(cause="in any words", is_final=is_final),)))
    assert queue.states("s") == [state]


@pytest.mark.parametrize(
    "done", [KILLED._replace(is_final=True), KILLED._replace(cause="exit", exit_code=2)], ids=["signal", "exit code"]
)
def test_rewording_the_message_changes_no_state(done: c.AttemptDone, monkeypatch: pytest.MonkeyPatch) -> None:
    def outcome() -> tuple[Any, ...]:
        queue = with_service(no_retry="2,137")
        queue.apply(c.Finish(T0, (done,)))
        assert queue.states("s") == ["failed"]
        assert causes.in_words(queue.column("s", "reason")).endswith(causes.NOT_RETRIED)
        return queue.entries, dump(queue.state), queue.state._digest

    before = outcome()
    monkeypatch.setattr(causes, "NOT_RETRIED", "ends the job")
    assert outcome() == before


def test_markers_are_those_of_the_releases() -> None:
    """Stored rows and the nodes of other releases have them, and so does ``queries.sql``."""
    assert (causes.RETRY, causes.RELEASED, causes.FINAL) == ("retry: ", "released: ", "is not retried")
    assert causes.STOPPED_EARLY_REASON == "stopped early"
    assert causes.broken_dependency("a", "failed") == "dependency a failed"
    assert causes.broken_dependency_in("dependency a failed") == "a"
    assert causes.unconfirmed_claim("w") == (
        "worker w stopped renewing its lease before it reported a start; the job may have started there"
    )
    assert job_warnings.OUTPUT_ABSENT.prefix == "it did not write a declared output: "
    assert job_warnings.NOT_RETRIED.prefix == "not tried again: "
    assert node_maintenance.LEAVING == "its machine is being taken away"
    assert node_maintenance.CORDONED_BEFORE == "its machine is being taken away; cordoned before that: "
    assert (node_maintenance.AUTOMATIC, FOR_REMOVAL) == ("by itself: ", "leaves the cluster: ")
