"""The driver's guarantees: persist, apply, then respond; group commit; and clean shutdown and failure."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import replace
from typing import Any

import pytest

from p2p.raft.driver import MAX_BATCH_ENTRIES, MAX_UNAPPLIED_BATCHES, NotLeader, Overloaded, Stopped
from p2p.raft.effects import Config
from p2p.raft.messages import Append, AppendReply, Message
from p2p.raft.replica import Received
from p2p.system.ids import Index, Term, VoterId
from tests.support.nodes import wait_until
from tests.unit.p2p.raft.driving import SECONDS, DriverHarness, WatchedMachine, in_thread


@pytest.fixture
def make() -> Iterator[Callable[..., DriverHarness]]:
    harnesses: list[DriverHarness] = []

    def build(*arguments: Any, **settings: Any) -> DriverHarness:
        harnesses.append(DriverHarness(*arguments, **settings))
        return harnesses[-1]

    yield build
    for harness in harnesses:
        if hasattr(harness, "elected"):
            harness.stop()


@pytest.fixture
def harness(make: Callable[..., DriverHarness]) -> DriverHarness:
    return make().start()


# -- persist, apply, respond -------------------------------------------------------------------------------------------


def test_proposal_resolves_only_after_it_is_persisted_and_applied(harness: DriverHarness) -> None:
    threads = [in_thread(lambda: harness.proposed(*(b"%d" % n for n in range(50)))) for _ in range(4)]
    for thread in threads:
        thread.join(SECONDS)
    position = {step: n for n, step in enumerate(harness.trace)}
    answered = [index for step, index in harness.trace if step == "answered"]
    assert len(answered) == 200
    for index in answered:
        assert position["persisted", index] < position["applied", index] < position["answered", index]


def test_proposals_resolve_in_journal_order(harness: DriverHarness) -> None:
    harness.proposed(*(b"%d" % n for n in range(300)))
    answered = [index for step, index in harness.trace if step == "answered"]
    assert answered == sorted(answered)
    assert harness.machine.bodies == [b"%d" % n for n in range(300)]


def test_each_proposal_gets_its_own_result(harness: DriverHarness) -> None:
    answers = harness.proposed(b"a", b"b", b"c")
    assert [body for _, body in answers] == [b"a", b"b", b"c"]
    assert [harness.log.read(Index(i), Index(i))[0].body for i, _ in answers] == [b"a", b"b", b"c"]


def test_nothing_is_applied_or_resolved_while_the_disk_is_busy(harness: DriverHarness) -> None:
    harness.log.gate.shut()
    future = harness.propose(b"slow")
    harness.log.gate.arrived()
    assert not future.done()
    assert harness.machine.bodies == []
    harness.log.gate.open()
    assert future.result(SECONDS)[1] == b"slow"


def test_nothing_is_resolved_while_the_state_machine_is_busy(harness: DriverHarness) -> None:
    harness.machine.gate.shut()
    future = harness.propose(b"slow")
    harness.machine.gate.arrived()
    assert ("persisted", 2) in harness.trace
    assert not future.done()


def test_events_are_emitted_before_their_proposals_resolve(harness: DriverHarness) -> None:
    harness.proposed(*(b"%d" % n for n in range(2, 40)))
    position = {step: n for n, step in enumerate(harness.trace)}
    assert all(position["told", n] < position["answered", n] for n in range(2, 40))


# -- group commit ----------------------------------------------------------------------------------------------------


def test_proposals_made_during_one_fsync_share_the_next(harness: DriverHarness) -> None:
    harness.log.gate.shut()
    first = harness.propose(b"first")
    harness.log.gate.arrived()
    rest = [harness.propose(b"%d" % n) for n in range(500)]
    harness.log.gate.open()
    for future in (first, *rest):
        future.result(SECONDS)
    assert harness.log.batches == [1, 1, 500]


def test_group_commit_is_limited_in_entries(harness: DriverHarness) -> None:
    harness.log.gate.shut()
    harness.propose(b"first")
    harness.log.gate.arrived()
    rest = [harness.propose(b"x") for _ in range(MAX_BATCH_ENTRIES + 10)]
    harness.log.gate.open()
    rest[-1].result(SECONDS)
    assert harness.log.batches == [1, 1, MAX_BATCH_ENTRIES, 10]


def test_group_commit_is_limited_in_bytes(harness: DriverHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.raft.driver.MAX_BATCH_BYTES", 100)
    harness.log.gate.shut()
    harness.propose(b"first")
    harness.log.gate.arrived()
    rest = [harness.propose(b"y" * 40) for _ in range(6)]
    harness.log.gate.open()
    rest[-1].result(SECONDS)
    assert harness.log.batches == [1, 1, 3, 3]


# -- rejected proposals ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("limit", "value"), [("MAX_WAITING_ENTRIES", 3), ("MAX_WAITING_BYTES", 3)])
def test_proposal_over_the_queue_limit_is_rejected_and_never_applied(
    harness: DriverHarness, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(f"p2p.raft.driver.{limit}", value)
    harness.log.gate.shut()
    harness.propose(b"0")
    harness.log.gate.arrived()
    accepted = [harness.propose(b"%d" % n) for n in (1, 2, 3)]
    with pytest.raises(Overloaded):
        harness.propose(b"4")
    harness.log.gate.open()
    for future in accepted:
        future.result(SECONDS)
    assert harness.proposed(b"5")[0][1] == b"5"
    assert harness.machine.bodies == [b"0", b"1", b"2", b"3", b"5"]


def test_slow_state_machine_applies_backpressure_to_the_journal(harness: DriverHarness) -> None:
    harness.machine.gate.shut()
    harness.propose(b"x")
    harness.machine.gate.arrived()
    futures = []
    for _ in range(MAX_UNAPPLIED_BATCHES + 5):
        before = len(harness.log.batches)
        futures.append(harness.propose(b"x"))
        if len(futures) < MAX_UNAPPLIED_BATCHES:
            wait_until(lambda before=before: len(harness.log.batches) > before)
    wait_until(lambda: harness.driver._batches == MAX_UNAPPLIED_BATCHES)
    assert len(harness.log.batches) - 1 <= MAX_UNAPPLIED_BATCHES + 1
    harness.machine.gate.open()
    for future in futures:
        future.result(SECONDS)


def test_proposal_cancelled_before_its_write_is_never_applied(harness: DriverHarness) -> None:
    harness.log.gate.shut()
    harness.propose(b"first")
    harness.log.gate.arrived()
    taken_back, kept = harness.driver.propose(b"taken back"), harness.propose(b"kept")
    assert taken_back.cancel()
    harness.log.gate.open()
    kept.result(SECONDS)
    assert harness.machine.bodies == [b"first", b"kept"]
    assert all(entry.body != b"taken back" for entry, _, _ in harness.log.records)


def test_proposal_cannot_be_cancelled_during_its_write(harness: DriverHarness) -> None:
    harness.log.gate.shut()
    future = harness.propose(b"x")
    harness.log.gate.arrived()
    assert not future.cancel()
    harness.log.gate.open()
    assert future.result(SECONDS)[1] == b"x"


def test_proposals_and_queries_are_rejected_after_stop(make: Callable[..., DriverHarness]) -> None:
    harness = make().start()
    harness.stop()
    with pytest.raises(Stopped):
        harness.driver.propose(b"late")
    with pytest.raises(Stopped):
        harness.driver.query(lambda: None)
    assert harness.machine.bodies == []


# -- stopping ---------------------------------------------------------------------------------------------------------


def test_stop_finishes_accepted_proposals_and_closes_log_and_machine(make: Callable[..., DriverHarness]) -> None:
    harness = make().start()
    harness.log.gate.shut()
    first = harness.propose(b"first")
    harness.log.gate.arrived()
    rest = [harness.propose(b"%d" % n) for n in range(20)]
    stopping = in_thread(harness.driver.stop)
    wait_until(lambda: harness.driver._stopping)
    assert not first.done()
    harness.log.gate.open()
    stopping.join(SECONDS)
    assert not stopping.is_alive()
    assert all(future.done() and future.exception() is None for future in (first, *rest))
    assert len(harness.machine.bodies) == 21
    assert harness.log.closed
    assert harness.machine.closed
    assert harness.log.acked_floor == harness.log.records[-1][0].index
    assert not harness.fatal


def test_stop_is_idempotent(make: Callable[..., DriverHarness]) -> None:
    harness = make().start()
    harness.stop()
    harness.stop()
    assert not harness.fatal


# -- failing ----------------------------------------------------------------------------------------------------------


def test_failed_fsync_is_fatal_and_resolves_nothing(harness: DriverHarness) -> None:
    harness.log.gate.shut()
    first = harness.propose(b"first")
    harness.log.gate.arrived()
    harness.log.fail_next_append = OSError(5, "Input/output error")
    second = harness.propose(b"second")
    harness.log.gate.open()
    assert harness.died.wait(SECONDS)
    assert harness.fatal == ["journal: [Errno 5] Input/output error"]
    assert not first.done()
    assert not second.done()
    assert harness.machine.bodies == []
    assert len(harness.log.records) == 1  # the no-op


def test_apply_error_is_fatal_and_resolves_nothing_in_its_batch(harness: DriverHarness) -> None:
    harness.machine.poison = b"poison"
    harness.log.gate.shut()
    first = harness.propose(b"first")
    harness.log.gate.arrived()
    batch = [harness.propose(body) for body in (b"good", b"poison", b"good too")]
    harness.log.gate.open()
    assert first.result(SECONDS)
    assert harness.died.wait(SECONDS)
    assert harness.fatal == ["apply: database disk image is malformed"]
    assert not any(future.done() for future in batch)


def test_a_listener_that_raises_is_fatal_not_ignored(make: Callable[..., DriverHarness]) -> None:
    harness = make().start()

    def broken(events: list[Any]) -> None:
        raise RuntimeError("listener")

    harness.driver._on_events = broken
    future = harness.propose(b"x")
    assert harness.died.wait(SECONDS)
    assert not future.done()


# -- queries ----------------------------------------------------------------------------------------------------------


def test_queries_run_between_batches(harness: DriverHarness) -> None:
    harness.machine.gate.shut()
    harness.propose(b"x")
    harness.machine.gate.arrived()
    asked = harness.driver.query(lambda: (harness.machine.applied_index, threading.current_thread().name))
    assert not asked.done()
    harness.machine.gate.open()
    assert asked.result(SECONDS) == (2, "apply")


def test_query_sees_all_previously_resolved_proposals(harness: DriverHarness) -> None:
    for n in range(20):
        ((index, _),) = harness.proposed(b"%d" % n)
        assert harness.driver.query(lambda: harness.machine.applied_index).result(SECONDS) >= index


def test_query_error_affects_only_its_caller(harness: DriverHarness) -> None:
    def broken() -> None:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        harness.driver.query(broken).result(SECONDS)
    assert harness.proposed(b"x")
    assert not harness.fatal


def test_cancelled_query_is_not_run(harness: DriverHarness) -> None:
    asked: list[int] = []
    harness.machine.gate.shut()
    harness.propose(b"x")
    harness.machine.gate.arrived()
    query: Future[None] = harness.driver.query(lambda: asked.append(1))
    assert query.cancel()
    harness.machine.gate.open()
    harness.driver.query(lambda: None).result(SECONDS)
    assert asked == []


# -- starting ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("unapplied", [0, 1, 7, 2 * MAX_BATCH_ENTRIES + 3])
def test_restart_replays_unapplied_entries(make: Callable[..., DriverHarness], unapplied: int) -> None:
    first = make().start()
    total = unapplied + 2
    first.proposed(*(b"%d" % n for n in range(total)))
    first.stop()
    kept = 1 + total - unapplied  # the no-op and the applied entries
    second = make(first.log, WatchedMachine(first.trace, applied=kept)).start()
    assert second.machine.bodies == [b"%d" % n for n in range(total - unapplied, total)]
    assert second.machine.applied_index == total + 2
    assert second.replica.term == first.replica.term + 1


def test_driver_leads_only_after_applying_all_old_entries(make: Callable[..., DriverHarness]) -> None:
    """Until then, its state may lack writes that a previous run acknowledged."""
    first = make().start()
    first.proposed(b"a", b"b")
    first.stop()
    second = make(first.log, WatchedMachine(first.trace))
    second.machine.gate.shut()
    second.elected = second.driver.start()
    second.machine.gate.arrived()
    assert not second.elected.done()
    second.machine.gate.open()
    second.elected.result(SECONDS)
    assert second.machine.bodies == [b"a", b"b"]


def test_proposals_made_before_the_election_raise_not_leader(make: Callable[..., DriverHarness]) -> None:
    harness = make()
    early = harness.propose(b"early")
    harness.start()
    with pytest.raises(NotLeader):
        early.result(SECONDS)
    assert harness.proposed(b"later")[0] == (2, b"later")


def calm_leader(make: Callable[..., DriverHarness]) -> tuple[DriverHarness, Append, list[tuple[int, bool]]]:
    """Returns a calm sole voter with an up-to-date learner and no periodic heartbeats, its latest heartbeat, and (entry
    count, whether it was calm) for each batch that it sends."""
    beats: queue.SimpleQueue[Append] = queue.SimpleQueue()
    batches: list[tuple[int, bool]] = []

    def send(messages: Sequence[tuple[VoterId, Message]]) -> None:
        for _, message in messages:
            assert isinstance(message, Append)
            if message.entries:
                batches.append((len(message.entries), harness.driver._calm))
            beats.put(message)

    harness = make(send=send)
    harness.replica.timers = replace(harness.replica.timers, heartbeat=3600.0)
    harness.start()
    harness.driver.reconfigure(Config((harness.replica.me,), (LEARNER,))).result(SECONDS)
    while not harness.driver._calm:
        beat = beats.get(timeout=SECONDS)
        harness.driver.receive(LEARNER, answer_to(beat))
        wait_until(lambda: harness.driver._calm or not beats.empty())
    return harness, beat, batches


LEARNER = VoterId("n2@d")


def answer_to(beat: Append, *, ok: bool = True) -> AppendReply:
    match = Index(beat.prev_index + len(beat.entries))
    return AppendReply(beat.term, ok, match, Term(0), Index(0), match, beat.round, 0, True)


def test_heartbeat_replies_do_not_wake_a_calm_leader(make: Callable[..., DriverHarness]) -> None:
    """A rejection does wake it. The deferred replies are not lost, and their wait does not count as latency."""
    harness, beat, _ = calm_leader(make)
    p = harness.replica.progress[LEARNER]
    known = len(p.answers)
    with harness.driver._turns:  # keeps other threads from running an iteration
        for _ in range(5):
            harness.driver.receive(LEARNER, answer_to(beat))
        lain = list(harness.driver._inbox)[-5:]
        assert all(isinstance(event, Received) and event.came is not None for event in lain)
    assert len(p.answers) == known
    harness.driver.receive(LEARNER, answer_to(beat, ok=False))
    wait_until(lambda: len(p.answers) == known + 6)


def test_leader_is_not_calm_while_sending_entries(make: Callable[..., DriverHarness]) -> None:
    """The reply may arrive before the iteration that sent the entries has finished."""
    harness, _, batches = calm_leader(make)
    batches.clear()
    harness.propose(b"x").result(SECONDS)
    wait_until(lambda: batches)
    assert batches == [(1, False)]


def test_state_digest_is_passed_to_the_replica(harness: DriverHarness) -> None:
    harness.machine.mark = (1024, 7)
    harness.proposed(b"x")
    wait_until(lambda: harness.replica.marks[-1] == (1024, 7))


def test_acked_floor_is_written_when_the_journal_is_idle(harness: DriverHarness) -> None:
    """This ensures that corruption of an acknowledged entry is never mistaken for a torn write."""
    ((index, _),) = harness.proposed(b"x")
    wait_until(lambda: harness.log.acked_floor >= index)


def test_acked_floor_is_written_with_the_next_entries(harness: DriverHarness) -> None:
    harness.log.gate.shut()
    first = harness.propose(b"0")
    harness.log.gate.arrived()
    second = harness.propose(b"1")
    harness.log.gate.open()
    index = first.result(SECONDS)[0]
    second.result(SECONDS)
    assert harness.log.acked_floor >= index


def test_view_indexes_are_monotonic_and_match_the_log(harness: DriverHarness) -> None:
    seen = []
    for n in range(30):
        future = harness.propose(b"%d" % n)
        seen.append(harness.driver.view)
        future.result(SECONDS)
    last, _ = harness.proposed(b"last")[0]
    wait_until(lambda: harness.driver.view.applied_index == last)
    final = harness.driver.view
    for earlier, later in zip(seen, [*seen[1:], final], strict=True):
        assert earlier.commit_index <= later.commit_index
        assert earlier.applied_index <= later.applied_index
    assert final.commit_index == final.applied_index == harness.log.records[-1][0].index
