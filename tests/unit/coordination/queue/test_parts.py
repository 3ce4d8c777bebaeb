"""Large batches are created over several entries, which is invisible to clients."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import TypeVar

import pytest

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.proposals import MOST_ITEMS, TOGETHER
from coordination.leader.submitting import batches
from coordination.leader.submitting.validator import Validator
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader
from tests.unit.coordination.drive import T0, Queue, dump, new_job
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.queue.test_previous_release import Journal

T = TypeVar("T")
IDS = [f"j{n}" for n in range(10)]


def large(queue: Queue, *, key: str = "", at_once: int = 4, **last: object) -> object:
    """Submit ten jobs, to be created four per entry. `last` overrides fields of the last job."""
    jobs = [new_job(id, **(last if id == IDS[-1] else {})) for id in IDS]
    return queue.apply(c.Submit(queue.now, tuple(jobs), key, "digest", at_once=at_once))


def there(queue: Queue) -> int:
    return sum(map(queue.has, IDS))


def test_each_following_entry_creates_one_part(tmp_path: Path) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    assert large(queue) == {"ids": IDS, "created": [True] * 10}
    assert (there(queue), queue.state.is_behind) == (0, True)
    queue.wake(0)
    assert there(queue) == 4
    assert [job.id for job in queue.claim("j0")] == ["j0"]
    assert there(queue) == 8
    queue.state.close()
    queue.state = QueueState(str(tmp_path / "state.db"))  # another leader, or the same after a crash
    assert (there(queue), queue.state.is_behind) == (8, True)
    queue.finish("j0")
    assert (there(queue), queue.state.is_behind) == (10, False)
    assert [queue.column(id, "seq") for id in IDS] == list(range(1, 11))
    queue.state.close()


def test_repeated_submit_gets_the_same_response_immediately() -> None:
    queue = Queue()
    large(queue, key="k")
    assert large(queue, key="k") == {"ids": IDS, "created": [False] * 10}


@pytest.mark.parametrize(
    "order",
    [
        pytest.param(lambda queue: queue.cancel("j9") == ["j9"], id="cancel"),
        pytest.param(
            lambda queue: queue.submit(new_job("other", unique_key="u"))["ids"] == ["j9"], id="the same unique key"
        ),
        pytest.param(lambda queue: queue.apply(c.Clear(queue.now, 10, False, 20)) == 10, id="clear"),
    ],
)
def test_commands_see_jobs_of_parts_that_are_not_created_yet(order: Callable[[Queue], bool]) -> None:
    queue = Queue()
    large(queue, unique_key="u")
    assert there(queue) == 0
    assert order(queue)


def test_resumed_job_does_not_take_the_unique_key_of_an_uncreated_job() -> None:
    queue = Queue()
    queue.submit(new_job("old", unique_key="u", max_attempts=1))
    queue.claim("old")
    queue.begin("old")
    queue.apply(c.Expire(queue.now, (c.Lapse("old", 1, "lease_lapsed", "w1", may_return=True),)))
    assert queue.states("old") == ["failed"]
    large(queue, unique_key="u")
    assert queue.apply(c.Begin(queue.now, "w1", (c.Began("old", 1, queue.now),), back=True)) == []
    assert queue.states("old", "j9") == ["failed", "pending"]


def test_existing_holder_of_a_unique_key_replaces_its_duplicate_in_all_parts() -> None:
    queue = Queue()
    queue.submit(new_job("first", unique_key="u"))
    jobs = (new_job("twin", unique_key="u"), new_job("a"), new_job("b", depends_on=("twin",)), new_job("c"))
    lists = (c.Needs(("twin", "a"), (3,)),)
    answer = queue.apply(c.Submit(queue.now, jobs, "", "", bounded=True, lists=lists, at_once=1))
    assert answer == {"ids": ["first", "a", "b", "c"], "created": [False, True, True, True]}
    queue.cancel("first")
    assert queue.states("a", "b", "c") == ["pending", "cancelled", "cancelled"]


def rows(queue: Queue) -> dict[str, list[tuple[object, ...]]]:
    """Return every table, with shape texts in place of shape numbers, which depend on when an array's members are
    created."""
    tables = dump(queue.state)
    texts = {number: text for number, text, _ in tables["shapes"]}
    at = {"shapes": 0, "shape_counts": 0, "jobs": 6}
    for name, column in at.items():
        tables[name] = sorted(
            ((*row[:column], texts[row[column]], *row[column + 1 :]) for row in tables[name]), key=repr
        )
    return tables


def cut_by_its_entry(queue: Queue, command: c.Submit, most: int) -> object:
    return queue.apply(replace(command, at_once=most))


def cut_by_the_leader(queue: Queue, command: c.Submit, most: int) -> object:
    lists = tuple(c.Needs(*needs) for needs in command.lists)
    reader = QueueReader(queue.state._path)

    async def ask(question: Callable[[QueueReader], T]) -> T:
        return question(reader)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(batches, "MOST_ITEMS", most)
        lay, made = asyncio.run(batches.laid_out(replace(command, lists=lists), ask, Validator()))
    reader.close()
    answer = queue.apply(replace(lay, ask=command.ask))
    return {**made.remembered(), "created": made.created} if answer is True else answer


@pytest.mark.parametrize("submit", [cut_by_its_entry, cut_by_the_leader])
@pytest.mark.parametrize("seed", range(2))
def test_submitting_in_parts_gives_the_same_tables_as_submitting_whole(
    seed: int, submit: Callable[[Queue, c.Submit, int], object], tmp_path: Path
) -> None:
    dice, whole, cut = Random(seed), Queue(), Queue(str(tmp_path / "state.db"))
    for _, _, body in Journal(seed, later=True).queue.entries:
        command = c.decode(body)
        answer = whole.apply(command)
        if isinstance(command, c.Submit):
            assert submit(cut, command, dice.choice([1, 3, 7, 40])) == answer
        else:
            cut.apply(command)
        while whole.state.is_behind or cut.state.is_behind:
            for queue in (whole, cut):
                queue.apply(c.Wake(command.at_ms, 0))
    assert rows(whole) == rows(cut)
    cut.state.close()


def test_parts_are_limited_by_the_number_of_dependencies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batches, "MOST_NAMED", 20)
    few, many = tuple("abcd"), tuple(f"d{n}" for n in range(30))
    assert batches.parts_of([new_job(id, depends_on=few) for id in IDS], ()) == [0, 5]
    jobs = [new_job(id) for id in IDS]
    assert batches.parts_of(jobs, (c.Needs(many, (0, 1, 4)), c.Needs(many, (5,)))) == [0, 1, 6]
    assert batches.parts_of(jobs, ()) == [0]


# -- the leader --------------------------------------------------------------------------------------------------------


class Counting(LeaderWithWorkers):
    """`made` records the number of jobs that each entry created."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.made: list[int] = []

    def propose(self, body: bytes, *, more: bool = False) -> object:  # type: ignore[override]
        before = self.state.unfinished_total
        answer = super().propose(body)
        self.made.append(self.state.unfinished_total - before)
        return answer


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Counting]:
    leader = Counting(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    yield leader
    leader.close()


async def test_submit_returns_after_all_jobs_are_created(leader: Counting) -> None:
    bodies = [{"command": ["true"]}] * (2 * MOST_ITEMS + 50)
    answer = await leader.dispatcher.submitter.submit(bodies, batch=True, key="k", digest="")
    assert leader.made == [0, MOST_ITEMS, MOST_ITEMS, 50]
    assert leader.reader.job(answer["ids"][-1]) is not None
    again = await leader.dispatcher.submitter.submit(bodies, batch=True, key="k", digest="")
    assert again == {**answer, "created": [False] * len(bodies)}


async def test_leader_deposed_between_parts_reports_an_unknown_outcome(leader: Counting) -> None:
    bodies, propose = [{"command": ["true"]}] * ((TOGETHER + 1) * MOST_ITEMS), leader.propose

    def once(body: bytes, **more: bool) -> object:
        leader.dispatcher.leads = False
        return propose(body)

    leader.propose = once  # type: ignore[method-assign,assignment]
    with pytest.raises(OutcomeUnknown):
        await leader.dispatcher.submitter.submit(bodies, batch=True, key="k", digest="")
    leader.dispatcher.leads, leader.propose = True, propose  # type: ignore[method-assign]
    answer = await leader.dispatcher.submitter.submit(bodies, batch=True, key="k", digest="")
    assert (leader.state.pending_total, answer["created"]) == (len(bodies), [False] * len(bodies))


async def test_submit_does_not_hang_after_a_disk_full_error(leader: Counting) -> None:
    """After such an error the state machine reloads its file and resets its counters."""
    propose, proposed = leader.propose, []

    def full_once(body: bytes, **more: bool) -> object:
        proposed.append(body)
        if len(proposed) == 2:
            leader.state._restore()
        assert len(proposed) < 10
        return propose(body)

    leader.propose = full_once  # type: ignore[method-assign,assignment]
    bodies = [{"command": ["true"]}] * (3 * MOST_ITEMS)
    answer = await leader.dispatcher.submitter.submit(bodies, batch=True, key="", digest="")
    assert leader.reader.job(answer["ids"][-1]) is not None


async def test_command_waits_for_the_parts_instead_of_creating_them_all(leader: Counting) -> None:
    jobs = tuple(new_job(id) for id in IDS)
    leader.apply(c.Submit(T0, jobs, "", "", at_once=3))
    assert await leader.dispatcher.operator.cancel(["j9"], "by hand", key="") == ["j9"]
    assert leader.made == [0, 3, 3, 3, 1, -1]


@pytest.mark.parametrize("named", ["nobody", "nobody:ended", "a.900"])
async def test_missing_dependency_is_reported_as_in_a_small_batch(leader: Counting, named: str) -> None:
    leader.apply(c.Submit(T0, (new_job("a", array="1-1000%1"),), "", ""))
    found = []
    for others in (1, MOST_ITEMS):
        bodies = [{"command": ["true"]}] * others + [{"command": ["true"], "depends_on": ["#0", named]}]
        with pytest.raises(Refused) as refused:
            await leader.dispatcher.submitter.submit(bodies, batch=True, key="k", digest="")
        assert refused.value.field == f"jobs[{others}].depends_on[1]"
        found.append((refused.value.status, refused.value.detail))
    assert found[0] == found[1]
    assert leader.state.unfinished_total == 1


async def test_unique_key_taken_concurrently_is_checked_again(leader: Counting) -> None:
    propose = leader.propose

    def taken(body: bytes, **more: bool) -> object:
        leader.propose = propose  # type: ignore[method-assign]
        leader.apply(c.Submit(T0, (new_job("first", unique_key="u"),), "", ""))
        return propose(body)

    leader.propose = taken  # type: ignore[method-assign,assignment]
    bodies: list[dict[str, object]] = [{"command": ["true"]} for _ in range(MOST_ITEMS + 1)]
    bodies[7]["unique_key"] = "u"
    answer = await leader.dispatcher.submitter.submit(bodies, batch=True, key="", digest="")
    assert (answer["ids"][7], answer["created"].index(False)) == ("first", 7)
    assert leader.state.pending_total == MOST_ITEMS + 1


async def test_dependency_is_not_purged_while_its_dependents_are_being_submitted(leader: Counting) -> None:
    leader.apply(c.Submit(T0, (new_job("a"),), "", ""))
    leader.apply(c.Cancel(T0, ("a",), "by hand"))
    purges = []
    leader.clock.advance(1)

    def purge() -> None:
        purges.append(asyncio.create_task(leader.dispatcher.operator.purge(("cancelled",), older_than_ms=0)))

    leader.before_reading = purge
    bodies = [{"command": ["true"], "depends_on": ["a"]}] * (MOST_ITEMS + 1)
    await leader.dispatcher.submitter.submit(bodies, batch=True, key="", digest="")
    leader.before_reading = lambda: None
    assert leader.state.pending_total == 0
    assert sum([await purge for purge in purges]) == 1


@pytest.mark.parametrize(("needs", "made"), [([], [0, MOST_ITEMS, 100]), (["old"], [0, MOST_ITEMS - 1, 101])])
async def test_first_job_with_a_unique_key_wins_unless_it_is_cancelled_immediately(
    leader: Counting, needs: list[str], made: list[int]
) -> None:
    leader.apply(c.Submit(T0, (new_job("old"),), "", ""))
    leader.apply(c.Cancel(T0, ("old",), "by hand"))
    leader.made.clear()
    bodies: list[dict[str, object]] = [{"command": ["true"]} for _ in range(MOST_ITEMS + 101)]
    bodies[0] |= {"unique_key": "u", "depends_on": needs}
    bodies[-1] |= {"unique_key": "u"}
    answer = await leader.dispatcher.submitter.submit(bodies, batch=True, key="", digest="")
    twin = answer["ids"][0] if not needs else answer["ids"][-1]
    assert (answer["created"][-1], answer["ids"][-1]) == (bool(needs), twin)
    assert leader.made == made


async def test_dependency_retried_concurrently_is_checked_again(leader: Counting) -> None:
    """Without the retry, the first of two jobs with one key would be cancelled and the second created."""
    leader.apply(c.Submit(T0, (new_job("old"),), "", ""))
    leader.apply(c.Cancel(T0, ("old",), "by hand"))
    propose = leader.propose

    def retried(body: bytes, **more: bool) -> object:
        leader.propose = propose  # type: ignore[method-assign]
        leader.apply(c.Retry(T0, "old"))
        return propose(body)

    leader.propose = retried  # type: ignore[method-assign,assignment]
    bodies: list[dict[str, object]] = [{"command": ["true"]} for _ in range(MOST_ITEMS + 1)]
    bodies[0] |= {"unique_key": "u", "depends_on": ["old"]}
    bodies[-1] |= {"unique_key": "u"}
    answer = await leader.dispatcher.submitter.submit(bodies, batch=True, key="", digest="")
    assert (answer["ids"][-1], answer["created"][-1]) == (answer["ids"][0], False)
