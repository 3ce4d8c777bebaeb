"""A job that a waiting worker can take is claimed by the entry right behind the one that submits it, and given out as
soon as that is committed."""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import Refused
from coordination.leader import at_once
from coordination.leader.dispatcher import WorkerCapacity
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.scheduling.fit import Offer
from tests.support.patience import HUNG
from tests.unit.coordination.drive import T0, new_job
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading


class Leader(LocalLeader):
    """Keeps what was proposed, and whether it was to be written with what follows. While `holds`, entries wait until
    `write`, which applies them; `commit` says before that they are committed."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.proposed: list[tuple[str, bool]] = []
        self.holds, self.waiting = False, list[tuple[bytes, Future[Any]]]()
        self.to_tell: dict[Future[Any], Callable[[int], object]] = {}
        self.refuses = ""  # a kind of command
        self.pauses: list[threading.Event] = []

    def pause(self, until: threading.Event, seconds: float) -> None:
        self.pauses.append(until)

    @property
    def is_paused(self) -> bool:
        return not all(until.is_set() for until in self.pauses)

    def propose(self, body: bytes, *, more: bool = False, committed: Any = None) -> Future[Any]:
        kind = type(c.decode(body)).__name__
        if kind == self.refuses:
            raise ConnectionError("the journal takes no more")
        self.proposed.append((kind, more))
        if not self.holds:
            return super().propose(body)
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        self.waiting.append((body, future))
        if committed is not None:
            self.to_tell[future] = committed
        return future

    def apply_now(self, command: c.Command) -> None:
        """Ahead of those that wait."""
        super().propose(c.encode(command))

    def commit(self, entries: int) -> None:
        for index, (_, future) in enumerate(self.waiting[:entries], self.state.applied_index + 1):
            self.to_tell.pop(future, lambda index: None)(index)

    def write(self, entries: int) -> None:
        self.commit(entries)
        for body, future in self.waiting[:entries]:
            future.set_result(super().propose(body).result())
        del self.waiting[:entries]

    async def submit(self, *bodies: dict[str, Any], key: str = "", digest: str = "") -> list[str]:
        made = [{"command": ["true"], **body} for body in bodies]
        answer = await self.dispatcher.submit(made, batch=True, key=key, digest=digest)
        return list(answer["ids"])

    def claim(self, worker: str, cpus: float = 4) -> asyncio.Task[list[str]]:
        async def given() -> list[str]:
            async with asyncio.timeout(HUNG):
                jobs, _ = await self.dispatcher.claim(worker, wait_seconds=60)
            return [job["id"] for job in jobs]

        offer = Offer(node=worker, cpus=cpus)
        self.dispatcher.update_capacity(WorkerCapacity(offer, offer, 8))
        return asyncio.ensure_future(given())

    async def held(self, *, key: str = "", digest: str = "") -> tuple[asyncio.Task[list[str]], asyncio.Task[list[str]]]:
        """The claim of a worker and the submit of a job for it, whose two entries wait."""
        claiming = self.claim("w")
        await self.settled(parked=1)
        self.holds = True
        submitting = asyncio.ensure_future(self.submit({}, key=key, digest=digest))
        await turns()
        assert self.proposed == [("Submit", True), ("Claim", False)]
        return claiming, submitting

    async def settled(self, parked: int) -> None:
        """So many workers wait, and every round is over."""
        async with asyncio.timeout(HUNG):
            while self.dispatcher.rounds.parked_claims() != parked or self.dispatcher.rounds._rounds_task is not None:
                await asyncio.sleep(0)
        self.proposed.clear()


async def turns() -> None:
    """Lets the event loop do all that it can without a timer or another thread."""
    for _ in range(50):
        await asyncio.sleep(0)


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made
        await turns()
        assert not made.is_paused or made.waiting, "however it went, entries are applied again"


async def test_both_entries_are_written_together(leader: Leader) -> None:
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    ids = await leader.submit({})
    assert await claiming == ids
    assert leader.proposed == [("Submit", True), ("Claim", False)]


@pytest.mark.parametrize(
    "bodies",
    [
        [{}, {}],
        [{"not_before": 4_000_000_000}],
        [{"unique_key": "u"}],
        [{"array": "1-3"}],
        [{"requires": {"cpus": 64}}],
    ],
    ids=["two", "waits", "unique", "array", "fits nowhere"],
)
async def test_others_are_placed_once_they_are_in_the_queue(leader: Leader, bodies: list[dict[str, Any]]) -> None:
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    await leader.submit(*bodies)
    assert leader.proposed[0] == ("Submit", False)
    claiming.cancel()


async def test_a_job_goes_behind_those_that_wait(leader: Leader) -> None:
    (large,) = await leader.submit({"requires": {"cpus": 8}})
    claiming = leader.claim("w", cpus=8)
    leader.proposed.clear()
    await leader.submit({})
    assert leader.proposed[0] == ("Submit", False)
    assert (await claiming)[0] == large


async def test_a_request_that_comes_again_takes_no_other_job(leader: Leader) -> None:
    """What the claim was for is not made, and the next new job gets the number it named."""
    first = await leader.submit({}, key="k")
    assert await leader.claim("v") == first
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    assert await leader.submit({}, key="k") == first
    assert leader.proposed == [("Submit", True), ("Claim", False)]
    await leader.settled(parked=1)
    ids = await leader.submit({})
    assert await claiming == ids


async def test_a_refused_job_leaves_its_worker_free(leader: Leader) -> None:
    await leader.submit({}, key="k", digest="a")
    await leader.claim("v")
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    with pytest.raises(Refused, match="different request"):
        await leader.submit({}, key="k", digest="b")
    await leader.settled(parked=1)
    ids = await leader.submit({})
    assert await claiming == ids


async def test_a_job_whose_claim_is_not_taken_is_claimed_later(leader: Leader) -> None:
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    leader.refuses = "Claim"
    ids = await leader.submit({})
    with pytest.raises(ConnectionError):
        await claiming
    leader.refuses = ""
    assert await leader.claim("w") == ids


async def test_a_worker_is_free_if_the_journal_takes_nothing(leader: Leader) -> None:
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    leader.refuses = "Submit"
    with pytest.raises(ConnectionError):
        await leader.submit({})
    with pytest.raises(ConnectionError):
        await claiming
    leader.refuses = ""
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    ids = await leader.submit({})
    assert await claiming == ids


# -- before it is applied ----------------------------------------------------------------------------------------------


async def test_the_worker_has_it_once_it_is_committed_and_keeps_its_lease(leader: Leader) -> None:
    claiming, submitting = await leader.held()
    assert not claiming.done()
    leader.commit(2)
    (job,) = await claiming
    lease = leader.dispatcher.leases.of("w", job)
    assert lease is not None and leader.reader.job(job) is None and not submitting.done()
    leader.write(2)
    assert await submitting == [job]
    assert leader.dispatcher.leases.of("w", job) is lease
    assert list(leader.dispatcher.rounds.planner.running["w"]) == [job]


async def test_it_is_applied_once_the_worker_has_it(leader: Leader) -> None:
    async def work() -> bool:
        await leader.dispatcher.claim("w", wait_seconds=60)
        return leader.is_paused

    leader.dispatcher.update_capacity(WorkerCapacity(offer := Offer(node="w", cpus=4), offer, 8))
    working = asyncio.ensure_future(work())
    await leader.settled(parked=1)
    leader.holds = True
    submitting = asyncio.ensure_future(leader.submit({}))
    await turns()
    leader.commit(2)
    assert await working
    await turns()
    assert not leader.is_paused
    leader.write(2)
    await submitting


async def test_it_is_applied_if_its_submitter_has_hung_up(leader: Leader) -> None:
    claiming, submitting = await leader.held()
    assert leader.is_paused
    submitting.cancel()
    await turns()
    assert not leader.is_paused
    leader.write(2)
    assert len(await claiming) == 1


async def test_who_reads_meanwhile_finds_the_job(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(at_once, "CATCH_UP_SECONDS", HUNG)
    claiming, submitting = await leader.held()
    leader.commit(2)
    (job,) = await claiming
    reading = asyncio.ensure_future(leader.dispatcher.ask(lambda reader: reader.job(job)))
    await turns()
    leader.write(2)
    assert (await reading or {}).get("state") == "claimed"
    await submitting


async def test_reads_go_on_if_it_cannot_be_applied(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(at_once, "CATCH_UP_SECONDS", 0.01)
    claiming, submitting = await leader.held()
    leader.commit(2)
    (job,) = await claiming
    async with asyncio.timeout(HUNG):
        assert await leader.dispatcher.ask(lambda reader: reader.job(job)) is None
    submitting.cancel()


@pytest.mark.parametrize("digest", ["", "another"], ids=["is answered as before", "is refused"])
async def test_nothing_is_given_out_for_a_key_that_was_used(leader: Leader, digest: str) -> None:
    await leader.submit({}, key="k")
    await leader.claim("v")
    claiming, submitting = await leader.held(key="k", digest=digest)
    leader.commit(2)
    await turns()
    leader.write(2)
    await asyncio.gather(submitting, return_exceptions=True)
    assert not claiming.done() and not leader.dispatcher.leases.by_worker.get("w")
    claiming.cancel()


async def test_nothing_is_given_out_if_another_entry_has_come_between(leader: Leader) -> None:
    claiming, submitting = await leader.held()
    leader.apply_now(c.Submit(0, (new_job("between"),), "", ""))
    leader.commit(2)
    await turns()
    assert not claiming.done() and not leader.is_paused
    leader.write(2)
    assert await claiming == ["between"]
    await submitting


async def test_nothing_is_given_out_if_another_entry_has_the_place_of_the_submit(leader: Leader) -> None:
    claiming, submitting = await leader.held()
    _, submitted = leader.waiting.pop(0)
    submitted.set_exception(ConnectionError("it was not taken"))
    leader.apply_now(c.Wake(0, 0))
    leader.commit(1)
    await turns()
    leader.write(1)
    with pytest.raises(ConnectionError):
        await submitting
    assert not claiming.done()
    claiming.cancel()


async def test_who_leads_no_more_grants_no_lease(leader: Leader) -> None:
    claiming, submitting = await leader.held()
    leader.dispatcher.end_term()
    leader.commit(2)
    await turns()
    assert not leader.dispatcher.leases.by_job
    leader.write(2)
    await asyncio.gather(claiming, submitting, return_exceptions=True)


@pytest.mark.parametrize("seed", range(10))
def test_what_is_foreseen_is_what_comes(seed: int) -> None:
    """Among requests that come again, were refused, wait for others, or leave work to later entries."""
    draw, state, foreseen = random.Random(seed), QueueState(":memory:"), 0
    for n in range(150):
        if draw.random() < 0.05:
            batch = c.Submit(T0 + n, tuple(new_job(f"b{n}.{k}") for k in range(4)), "", "", bounded=True, at_once=2)
            state.apply_batch([(state.applied_index + 1, 1, c.encode(batch))])
        fields = {"priority": draw.randrange(100), "timeout_ms": draw.choice([0, 5]), "kind": draw.choice("ab")}
        odd = [{"depends_on": ("none",)}, {"unique_key": "u"}, {"not_before_ms": T0 + 999}, {"array": "1-1200"}]
        fields |= draw.choice([*odd, *[{}] * 12, {"requires": '{"gpus":1}'}])
        request = {"ask": draw.choice(["", f"r{draw.randrange(n + 1)}"]), "asked_ms": draw.choice([0, T0 - n])}
        key = draw.choice(["", f"k{draw.randrange(n // 3 + 1)}", f"new{n}"])
        submit = c.Submit(T0 + n, (new_job(f"j{n}", **fields),), key, draw.choice("xy"), bounded=True, **request)
        pick = c.Pick(state.next_number - (draw.random() < 0.1), draw.choice([None, '["GPU-1"]']))
        claim = c.Claim(T0 + n, "w", (pick,))
        job = state.foresee(submit, claim)
        entries = [(state.applied_index + at, 1, c.encode(command)) for at, command in enumerate((submit, claim), 1)]
        _, (claimed, _) = state.apply_batch(entries)
        assert job is None or [job] == claimed, f"request {n}"
        foreseen += job is not None
    assert foreseen > 30


@pytest.mark.parametrize("seed", range(20))
async def test_no_worker_ever_gets_a_job_that_was_meant_for_another(leader: Leader, seed: int) -> None:
    """Entries are written late, in pieces; requests come again, others come between. A large job fits one worker only,
    and a job that got another's number would end up on the wrong one."""
    draw = random.Random(seed)
    sizes: dict[str, int] = {}
    got: dict[str, str] = {}

    async def submit(key: str, cpus: int) -> None:
        for id in await leader.submit({"requires": {"cpus": cpus}}, key=key):
            sizes[id] = cpus

    async def work(worker: str, cpus: int) -> None:
        while True:
            ids = await leader.claim(worker, cpus)
            assert not set(ids) & set(got), "each job is given out once"
            got.update(dict.fromkeys(ids, worker))
            ends = [c.AttemptDone(id, 1, worker, True, None, None, 0, True, 0, "exit") for id in ids]
            assert await leader.dispatcher.finish(tuple(ends)) == [None] * len(ids)

    leader.holds = True
    workers = [asyncio.create_task(work(name, cpus)) for name, cpus in (("small", 4), ("large", 16))]
    submits = []
    for n in range(80):
        if draw.random() < 0.5:
            number = draw.randrange(n + 1)  # perhaps one of before: the same request comes again
            submits.append(asyncio.create_task(submit(f"k{number}", 16 if number % 3 == 0 else 1)))
        for _ in range(draw.randrange(30)):
            await asyncio.sleep(0)
        leader.commit(draw.randrange(4))
        for _ in range(draw.randrange(10)):
            await asyncio.sleep(0)
        leader.write(draw.randrange(4))
    async with asyncio.timeout(HUNG):
        while not all(task.done() for task in submits) or len(got) < len(sizes):
            leader.write(len(leader.waiting))
            await asyncio.sleep(0)
            assert not any(task.done() for task in workers)
    assert {got[id] for id, cpus in sizes.items() if cpus == 16} == {"large"}
    assert ("Submit", True) in leader.proposed
    for task in workers:
        task.cancel()
    leader.holds = False
