"""The driver's guarantees: persist, apply, then respond; group commit; and clean shutdown and failure."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import replace
from typing import Any

import pytest

from p2p.ids import Index, Term, VoterId
from p2p.raft.driver import MAX_BATCH_ENTRIES, MAX_UNAPPLIED_BATCHES, NotLeader, Overloaded, Stopped
from p2p.raft.effects import Config
from p2p.raft.election.rank import Timers
from p2p.raft.messages import Append, AppendReply, Message
from p2p.raft.replica import Received
from tests.support.nodes import wait_until
from tests.unit.p2p.raft.driving import SECONDS, Rig, WatchedMachine, in_thread


@pytest.fixture
def make() -> Iterator[Callable[..., Rig]]:
    rigs: list[Rig] = []

    def build(*arguments: Any, **settings: Any) -> Rig:
        rigs.append(Rig(*arguments, **settings))
        return rigs[-1]

    yield build
    for rig in rigs:
        if hasattr(rig, "elected"):
            rig.stop()


@pytest.fixture
def rig(make: Callable[..., Rig]) -> Rig:
    return make().start()


# -- persist, apply, respond -------------------------------------------------------------------------------------------


def test_proposal_resolves_only_after_it_is_persisted_and_applied(rig: Rig) -> None:
    threads = [in_thread(lambda: rig.proposed(*(b"%d" % n for n in range(50)))) for _ in range(4)]
    for thread in threads:
        thread.join(SECONDS)
    position = {step: n for n, step in enumerate(rig.story)}
    answered = [index for step, index in rig.story if step == "answered"]
    assert len(answered) == 200
    for index in answered:
        assert position["persisted", index] < position["applied", index] < position["answered", index]


def test_proposals_resolve_in_journal_order(rig: Rig) -> None:
    rig.proposed(*(b"%d" % n for n in range(300)))
    answered = [index for step, index in rig.story if step == "answered"]
    assert answered == sorted(answered)
    assert rig.machine.bodies == [b"%d" % n for n in range(300)]


def test_each_proposal_gets_its_own_result(rig: Rig) -> None:
    answers = rig.proposed(b"a", b"b", b"c")
    assert [body for _, body in answers] == [b"a", b"b", b"c"]
    assert [rig.log.read(Index(i), Index(i))[0].body for i, _ in answers] == [b"a", b"b", b"c"]


def test_nothing_is_applied_or_resolved_while_the_disk_is_busy(rig: Rig) -> None:
    rig.log.gate.shut()
    future = rig.propose(b"slow")
    rig.log.gate.arrived()
    assert not future.done()
    assert rig.machine.bodies == []
    rig.log.gate.open()
    assert future.result(SECONDS)[1] == b"slow"


def test_sole_voter_stays_leader_while_its_disk_hangs(make: Callable[..., Rig]) -> None:
    """No other node could lead, so proposals wait and then succeed."""
    rig = make(timers=Timers(disk_stall=1e-9)).start()
    rig.log.gate.shut()
    first = rig.propose(b"a")
    rig.log.gate.arrived()
    second = rig.propose(b"b")
    rig.driver.read_index().result(SECONDS)  # the driver has now seen the stalled write
    rig.log.gate.open()
    assert [future.result(SECONDS)[1] for future in (first, second)] == [b"a", b"b"]


def test_nothing_is_resolved_while_the_state_machine_is_busy(rig: Rig) -> None:
    rig.machine.gate.shut()
    future = rig.propose(b"slow")
    rig.machine.gate.arrived()
    assert ("persisted", 2) in rig.story
    assert not future.done()


def test_events_are_emitted_before_their_proposals_resolve(rig: Rig) -> None:
    rig.proposed(*(b"%d" % n for n in range(2, 40)))
    position = {step: n for n, step in enumerate(rig.story)}
    assert all(position["told", n] < position["answered", n] for n in range(2, 40))


# -- group commit ----------------------------------------------------------------------------------------------------


def test_proposals_made_during_one_fsync_share_the_next(rig: Rig) -> None:
    rig.log.gate.shut()
    first = rig.propose(b"first")
    rig.log.gate.arrived()
    rest = [rig.propose(b"%d" % n) for n in range(500)]
    rig.log.gate.open()
    for future in (first, *rest):
        future.result(SECONDS)
    assert rig.log.batches == [1, 1, 500]


def test_group_commit_is_limited_in_entries(rig: Rig) -> None:
    rig.log.gate.shut()
    rig.propose(b"first")
    rig.log.gate.arrived()
    rest = [rig.propose(b"x") for _ in range(MAX_BATCH_ENTRIES + 10)]
    rig.log.gate.open()
    rest[-1].result(SECONDS)
    assert rig.log.batches == [1, 1, MAX_BATCH_ENTRIES, 10]


def test_group_commit_is_limited_in_bytes(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.raft.driver.MAX_BATCH_BYTES", 100)
    rig.log.gate.shut()
    rig.propose(b"first")
    rig.log.gate.arrived()
    rest = [rig.propose(b"y" * 40) for _ in range(6)]
    rig.log.gate.open()
    rest[-1].result(SECONDS)
    assert rig.log.batches == [1, 1, 3, 3]


# -- rejected proposals ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("limit", "value"), [("MAX_WAITING_ENTRIES", 3), ("MAX_WAITING_BYTES", 3)])
def test_proposal_over_the_queue_limit_is_rejected_and_never_applied(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(f"p2p.raft.driver.{limit}", value)
    rig.log.gate.shut()
    rig.propose(b"0")
    rig.log.gate.arrived()
    accepted = [rig.propose(b"%d" % n) for n in (1, 2, 3)]
    with pytest.raises(Overloaded):
        rig.propose(b"4")
    rig.log.gate.open()
    for future in accepted:
        future.result(SECONDS)
    assert rig.proposed(b"5")[0][1] == b"5"
    assert rig.machine.bodies == [b"0", b"1", b"2", b"3", b"5"]


def test_slow_state_machine_applies_backpressure_to_the_journal(rig: Rig) -> None:
    rig.machine.gate.shut()
    rig.propose(b"x")
    rig.machine.gate.arrived()
    futures = []
    for _ in range(MAX_UNAPPLIED_BATCHES + 5):
        before = len(rig.log.batches)
        futures.append(rig.propose(b"x"))
        if len(futures) < MAX_UNAPPLIED_BATCHES:
            wait_until(lambda before=before: len(rig.log.batches) > before)
    wait_until(lambda: rig.driver._batches == MAX_UNAPPLIED_BATCHES)
    assert len(rig.log.batches) - 1 <= MAX_UNAPPLIED_BATCHES + 1
    rig.machine.gate.open()
    for future in futures:
        future.result(SECONDS)


def test_proposal_cancelled_before_its_write_is_never_applied(rig: Rig) -> None:
    rig.log.gate.shut()
    rig.propose(b"first")
    rig.log.gate.arrived()
    taken_back, kept = rig.driver.propose(b"taken back"), rig.propose(b"kept")
    assert taken_back.cancel()
    rig.log.gate.open()
    kept.result(SECONDS)
    assert rig.machine.bodies == [b"first", b"kept"]
    assert all(entry.body != b"taken back" for entry, _, _ in rig.log.records)


def test_proposal_cannot_be_cancelled_during_its_write(rig: Rig) -> None:
    rig.log.gate.shut()
    future = rig.propose(b"x")
    rig.log.gate.arrived()
    assert not future.cancel()
    rig.log.gate.open()
    assert future.result(SECONDS)[1] == b"x"


def test_proposals_and_queries_are_rejected_after_stop(make: Callable[..., Rig]) -> None:
    rig = make().start()
    rig.stop()
    with pytest.raises(Stopped):
        rig.driver.propose(b"late")
    with pytest.raises(Stopped):
        rig.driver.query(lambda: None)
    assert rig.machine.bodies == []


# -- stopping ---------------------------------------------------------------------------------------------------------


def test_stop_finishes_accepted_proposals_and_closes_log_and_machine(make: Callable[..., Rig]) -> None:
    rig = make().start()
    rig.log.gate.shut()
    first = rig.propose(b"first")
    rig.log.gate.arrived()
    rest = [rig.propose(b"%d" % n) for n in range(20)]
    stopping = in_thread(rig.driver.stop)
    wait_until(lambda: rig.driver._stopping)
    assert not first.done()
    rig.log.gate.open()
    stopping.join(SECONDS)
    assert not stopping.is_alive()
    assert all(future.done() and future.exception() is None for future in (first, *rest))
    assert len(rig.machine.bodies) == 21
    assert rig.log.closed
    assert rig.machine.closed
    assert rig.log.acked_floor == rig.log.records[-1][0].index
    assert not rig.fatal


def test_stop_is_idempotent(make: Callable[..., Rig]) -> None:
    rig = make().start()
    rig.stop()
    rig.stop()
    assert not rig.fatal


# -- failing ----------------------------------------------------------------------------------------------------------


def test_failed_fsync_is_fatal_and_resolves_nothing(rig: Rig) -> None:
    rig.log.gate.shut()
    first = rig.propose(b"first")
    rig.log.gate.arrived()
    rig.log.fail_next_append = OSError(5, "Input/output error")
    second = rig.propose(b"second")
    rig.log.gate.open()
    assert rig.died.wait(SECONDS)
    assert rig.fatal == ["journal: [Errno 5] Input/output error"]
    assert not first.done()
    assert not second.done()
    assert rig.machine.bodies == []
    assert len(rig.log.records) == 1  # the no-op


def test_apply_error_is_fatal_and_resolves_nothing_in_its_batch(rig: Rig) -> None:
    rig.machine.poison = b"poison"
    rig.log.gate.shut()
    first = rig.propose(b"first")
    rig.log.gate.arrived()
    batch = [rig.propose(body) for body in (b"good", b"poison", b"good too")]
    rig.log.gate.open()
    assert first.result(SECONDS)
    assert rig.died.wait(SECONDS)
    assert rig.fatal == ["apply: database disk image is malformed"]
    assert not any(future.done() for future in batch)


def test_a_listener_that_raises_is_fatal_not_ignored(make: Callable[..., Rig]) -> None:
    rig = make().start()

    def broken(events: list[Any]) -> None:
        raise RuntimeError("listener")

    rig.driver._on_events = broken
    future = rig.propose(b"x")
    assert rig.died.wait(SECONDS)
    assert not future.done()


# -- queries ----------------------------------------------------------------------------------------------------------


def test_queries_run_between_batches(rig: Rig) -> None:
    rig.machine.gate.shut()
    rig.propose(b"x")
    rig.machine.gate.arrived()
    asked = rig.driver.query(lambda: (rig.machine.applied_index, threading.current_thread().name))
    assert not asked.done()
    rig.machine.gate.open()
    assert asked.result(SECONDS) == (2, "apply")


def test_query_sees_all_previously_resolved_proposals(rig: Rig) -> None:
    for n in range(20):
        ((index, _),) = rig.proposed(b"%d" % n)
        assert rig.driver.query(lambda: rig.machine.applied_index).result(SECONDS) >= index


def test_query_error_affects_only_its_caller(rig: Rig) -> None:
    def broken() -> None:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        rig.driver.query(broken).result(SECONDS)
    assert rig.proposed(b"x")
    assert not rig.fatal


def test_cancelled_query_is_not_run(rig: Rig) -> None:
    asked: list[int] = []
    rig.machine.gate.shut()
    rig.propose(b"x")
    rig.machine.gate.arrived()
    query: Future[None] = rig.driver.query(lambda: asked.append(1))
    assert query.cancel()
    rig.machine.gate.open()
    rig.driver.query(lambda: None).result(SECONDS)
    assert asked == []


# -- starting ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("unapplied", [0, 1, 7, 2 * MAX_BATCH_ENTRIES + 3])
def test_restart_replays_unapplied_entries(make: Callable[..., Rig], unapplied: int) -> None:
    first = make().start()
    total = unapplied + 2
    first.proposed(*(b"%d" % n for n in range(total)))
    first.stop()
    kept = 1 + total - unapplied  # the no-op and what was applied
    second = make(first.log, WatchedMachine(first.story, applied=kept)).start()
    assert second.machine.bodies == [b"%d" % n for n in range(total - unapplied, total)]
    assert second.machine.applied_index == total + 2
    assert second.replica.term == first.replica.term + 1


def test_driver_leads_only_after_applying_all_old_entries(make: Callable[..., Rig]) -> None:
    """Until then, its state may lack writes that a previous run acknowledged."""
    first = make().start()
    first.proposed(b"a", b"b")
    first.stop()
    second = make(first.log, WatchedMachine(first.story))
    second.machine.gate.shut()
    second.elected = second.driver.start()
    second.machine.gate.arrived()
    assert not second.elected.done()
    second.machine.gate.open()
    second.elected.result(SECONDS)
    assert second.machine.bodies == [b"a", b"b"]


def test_proposals_made_before_the_election_raise_not_leader(make: Callable[..., Rig]) -> None:
    rig = make()
    early = rig.propose(b"early")
    rig.start()
    with pytest.raises(NotLeader):
        early.result(SECONDS)
    assert rig.proposed(b"later")[0] == (2, b"later")


def calm_leader(make: Callable[..., Rig]) -> tuple[Rig, Append, list[tuple[int, bool]]]:
    """Returns a calm sole voter with an up-to-date learner and no periodic heartbeats, its latest heartbeat, and (entry
    count, whether it was calm) for each batch that it sends."""
    beats: queue.SimpleQueue[Append] = queue.SimpleQueue()
    batches: list[tuple[int, bool]] = []

    def send(messages: Sequence[tuple[VoterId, Message]]) -> None:
        for _, message in messages:
            assert isinstance(message, Append)
            if message.entries:
                batches.append((len(message.entries), rig.driver._calm))
            beats.put(message)

    rig = make(send=send)
    rig.replica.timers = replace(rig.replica.timers, heartbeat=3600.0)
    rig.start()
    rig.driver.reconfigure(Config((rig.replica.me,), (LEARNER,))).result(SECONDS)
    while not rig.driver._calm:
        beat = beats.get(timeout=SECONDS)
        rig.driver.receive(LEARNER, answer_to(beat))
        wait_until(lambda: rig.driver._calm or not beats.empty())
    return rig, beat, batches


LEARNER = VoterId("n2@d")


def answer_to(beat: Append, *, ok: bool = True) -> AppendReply:
    match = Index(beat.prev_index + len(beat.entries))
    return AppendReply(beat.term, ok, match, Term(0), Index(0), match, beat.round, 0, True)


def test_heartbeat_replies_do_not_wake_a_calm_leader(make: Callable[..., Rig]) -> None:
    """A rejection does wake it. The deferred replies are not lost, and their wait does not count as latency."""
    rig, beat, _ = calm_leader(make)
    p = rig.replica.progress[LEARNER]
    known = len(p.answers)
    with rig.driver._turns:  # keeps other threads from running an iteration
        for _ in range(5):
            rig.driver.receive(LEARNER, answer_to(beat))
        lain = list(rig.driver._inbox)[-5:]
        assert all(isinstance(event, Received) and event.came is not None for event in lain)
    assert len(p.answers) == known
    rig.driver.receive(LEARNER, answer_to(beat, ok=False))
    wait_until(lambda: len(p.answers) == known + 6)


def test_leader_is_not_calm_while_sending_entries(make: Callable[..., Rig]) -> None:
    """The reply may arrive before the iteration that sent the entries has finished."""
    rig, _, batches = calm_leader(make)
    batches.clear()
    rig.propose(b"x").result(SECONDS)
    wait_until(lambda: batches)
    assert batches == [(1, False)]


def test_state_digest_is_passed_to_the_replica(rig: Rig) -> None:
    rig.machine.mark = (1024, 7)
    rig.proposed(b"x")
    wait_until(lambda: rig.replica.marks[-1] == (1024, 7))


def test_acked_floor_is_written_when_the_journal_is_idle(rig: Rig) -> None:
    """This ensures that corruption of an acknowledged entry is never mistaken for a torn write."""
    ((index, _),) = rig.proposed(b"x")
    wait_until(lambda: rig.log.acked_floor >= index)


def test_acked_floor_is_written_with_the_next_entries(rig: Rig) -> None:
    rig.log.gate.shut()
    first = rig.propose(b"0")
    rig.log.gate.arrived()
    second = rig.propose(b"1")
    rig.log.gate.open()
    index = first.result(SECONDS)[0]
    second.result(SECONDS)
    assert rig.log.acked_floor >= index


def test_view_indexes_are_monotonic_and_match_the_log(rig: Rig) -> None:
    seen = []
    for n in range(30):
        future = rig.propose(b"%d" % n)
        seen.append(rig.driver.view)
        future.result(SECONDS)
    last, _ = rig.proposed(b"last")[0]
    wait_until(lambda: rig.driver.view.applied_index == last)
    final = rig.driver.view
    for earlier, later in zip(seen, [*seen[1:], final], strict=True):
        assert earlier.commit_index <= later.commit_index
        assert earlier.applied_index <= later.applied_index
    assert final.commit_index == final.applied_index == rig.log.records[-1][0].index
