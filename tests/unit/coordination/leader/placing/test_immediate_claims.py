"""A single job that a waiting worker can take is claimed by the entry directly after the one that submits it."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import Refused
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer
from tests.support.patience import HUNG
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading


class Leader(LocalLeader):
    """Records each proposal, and whether it was to be written together with the next one. While `holds` is set,
    entries wait until `write` applies them."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.proposed: list[tuple[str, bool]] = []
        self.holds, self.waiting = False, list[tuple[bytes, Future[Any]]]()
        self.refuses = ""  # the command type to reject

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]:
        kind = type(c.decode(body)).__name__
        if kind == self.refuses:
            raise ConnectionError("the journal takes no more")
        self.proposed.append((kind, more))
        if not self.holds:
            return super().propose(body)
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        self.waiting.append((body, future))
        return future

    def write(self, entries: int) -> None:
        for body, future in self.waiting[:entries]:
            future.set_result(super().propose(body).result())
        del self.waiting[:entries]

    async def submit(self, *bodies: dict[str, Any], key: str = "", digest: str = "") -> list[str]:
        made = [{"command": ["true"], **body} for body in bodies]
        answer = await self.dispatcher.submitter.submit(made, batch=True, key=key, digest=digest)
        return list(answer["ids"])

    def claim(self, worker: str, cpus: float = 4) -> asyncio.Task[list[str]]:
        async def given() -> list[str]:
            async with asyncio.timeout(HUNG):
                jobs, _ = await self.dispatcher.placement.claim(worker, wait_seconds=60)
            return [job["id"] for job in jobs]

        offer = Offer(node=worker, cpus=cpus)
        self.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))
        return asyncio.ensure_future(given())

    async def held(self) -> tuple[asyncio.Task[list[str]], asyncio.Task[list[str]]]:
        """Start a claim and a matching submit, and hold both of their entries."""
        claiming = self.claim("w")
        await self.settled(parked=1)
        self.holds = True
        submitting = asyncio.ensure_future(self.submit({}))
        await turns()
        assert self.proposed == [("Submit", True), ("Claim", False)]
        return claiming, submitting

    async def settled(self, parked: int) -> None:
        """Wait until `parked` claims are parked and no round is running."""
        async with asyncio.timeout(HUNG):
            while self.dispatcher.rounds.parked_claims() != parked or self.dispatcher.rounds._rounds_task is not None:
                await asyncio.sleep(0)
        self.proposed.clear()


async def turns() -> None:
    """Run all event loop callbacks that need no timer or other thread."""
    for _ in range(50):
        await asyncio.sleep(0)


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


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
async def test_other_submits_are_placed_after_they_are_committed(leader: Leader, bodies: list[dict[str, Any]]) -> None:
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    await leader.submit(*bodies)
    assert leader.proposed[0] == ("Submit", False)
    claiming.cancel()


async def test_new_job_does_not_overtake_pending_jobs(leader: Leader) -> None:
    (large,) = await leader.submit({"requires": {"cpus": 8}})
    claiming = leader.claim("w", cpus=8)
    leader.proposed.clear()
    await leader.submit({})
    assert leader.proposed[0] == ("Submit", False)
    assert (await claiming)[0] == large


async def test_claim_of_a_repeated_request_takes_no_other_job(leader: Leader) -> None:
    """The claimed job is never created, and the next new job gets the number that the claim referred to."""
    first = await leader.submit({}, key="k")
    assert await leader.claim("v") == first
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    assert await leader.submit({}, key="k") == first
    assert leader.proposed == [("Submit", True), ("Claim", False)]
    await leader.settled(parked=1)
    ids = await leader.submit({})
    assert await claiming == ids


async def test_rejected_job_leaves_its_worker_free(leader: Leader) -> None:
    await leader.submit({}, key="k", digest="a")
    await leader.claim("v")
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    with pytest.raises(Refused, match="different request"):
        await leader.submit({}, key="k", digest="b")
    await leader.settled(parked=1)
    ids = await leader.submit({})
    assert await claiming == ids


async def test_job_is_claimed_later_if_the_claim_proposal_fails(leader: Leader) -> None:
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    leader.refuses = "Claim"
    ids = await leader.submit({})
    with pytest.raises(ConnectionError):
        await claiming
    leader.refuses = ""
    assert await leader.claim("w") == ids


async def test_worker_is_free_if_the_submit_proposal_fails(leader: Leader) -> None:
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


async def test_the_worker_receives_the_job_only_after_the_claim_is_applied(leader: Leader) -> None:
    claiming, submitting = await leader.held()
    leader.write(1)
    (job,) = await submitting
    await turns()
    assert not claiming.done() and leader.dispatcher.leases.of("w", job) is None
    leader.write(1)
    assert await claiming == [job]
    assert leader.dispatcher.leases.of("w", job) is not None
    assert list(leader.dispatcher.rounds.planner.running["w"]) == [job]


async def test_the_worker_receives_the_job_if_the_submitter_disconnects(leader: Leader) -> None:
    claiming, submitting = await leader.held()
    submitting.cancel()
    await turns()
    leader.write(2)
    assert len(await claiming) == 1


async def test_the_claim_takes_no_job_if_the_submit_fails(leader: Leader) -> None:
    claiming, submitting = await leader.held()
    _, submitted = leader.waiting.pop(0)
    submitted.set_exception(ConnectionError("the entry was rejected"))
    leader.write(1)
    with pytest.raises(ConnectionError):
        await submitting
    await turns()
    assert not claiming.done()
    claiming.cancel()


async def test_a_deposed_leader_grants_no_lease(leader: Leader) -> None:
    claiming, submitting = await leader.held()
    leader.dispatcher.end_term()
    leader.write(2)
    await asyncio.gather(claiming, submitting, return_exceptions=True)
    assert not leader.dispatcher.leases.by_job


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.system
async def test_no_worker_ever_gets_a_job_that_was_meant_for_another(leader: Leader, seed: int) -> None:
    """Entries are applied late and in pieces, and requests are repeated and interleaved. A large job fits only one
    worker, so a job that got another job's number would land on the wrong worker."""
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
            assert await leader.dispatcher.results.finish(tuple(ends)) == [None] * len(ids)

    leader.holds = True
    workers = [asyncio.create_task(work(name, cpus)) for name, cpus in (("small", 4), ("large", 16))]
    submits = []
    for n in range(80):
        if draw.random() < 0.5:
            number = draw.randrange(n + 1)  # may repeat an earlier request
            submits.append(asyncio.create_task(submit(f"k{number}", 16 if number % 3 == 0 else 1)))
        for _ in range(draw.randrange(30)):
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


async def test_the_worker_has_the_job_before_the_submitter_has_the_response(leader: Leader) -> None:
    claiming = leader.claim("w")
    await leader.settled(parked=1)
    await leader.submit({})
    assert claiming.done()
