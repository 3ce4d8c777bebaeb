"""The leader maintains the required number of copies: which node gets one, when, and how many concurrently."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from coordination.leader.file_holders import FilesReport
from coordination.leader.file_reports import surplus_on
from coordination.queue import commands as c
from p2p.cluster.membership.member import State
from p2p.loops.file_copies import LOST_AFTER, MOST_PER_NODE, REPORT_SECONDS, FileCopiesLoop
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.p2p.alerting.test_dead_nodes import Gossip

PATIENCE = 30.0
A, B, C = ("a" * 64, "b" * 64, "c" * 64)


def many(count: int) -> tuple[str, ...]:
    return tuple(f"{number:04}" * 16 for number in range(count))


class Cluster(Gossip):
    def last_seen_age(self, node: object) -> float:
        return self.gone_for


class Keeper:
    """The replication loop of leader n1, with fake nodes that record and accept copy requests."""

    def __init__(self, office: LeaderWithWorkers) -> None:
        self.office, self.cluster = office, Cluster()
        self.asked: list[tuple[str, str]] = []
        self.answers: dict[str, str] = {}  # node -> reason for rejecting copies
        self.small: set[str] = set()
        self.bundles: list[list[str]] = []
        self.settings = SimpleNamespace(copies=2, replace_after_seconds=PATIENCE)
        self.gate = asyncio.Event()
        self.gate.set()
        self.now = 0.0
        self.loop = FileCopiesLoop(self, office.dispatcher, self.cluster, "n1", monotonic=lambda: self.now)  # type: ignore[arg-type]

    async def give(self, root: str, node: str) -> str:
        self.asked.append((root, node))
        await self.gate.wait()
        return self.answers.get(node, "")

    async def give_bundle(self, roots, node):
        self.bundles.append(list(roots))
        return self.small.intersection(roots)

    async def ensure(self, root: str) -> None:
        await self.give(root, "n1")

    def name(self, root: str, copies: int = 0) -> None:
        made = c.PutFiles(self.office.clock.now, f"name-{root[:4]}", root, 1, 1, "model", (), copies, 0)
        self.office.apply(made)

    def join(self, node: str, *roots: str, free_bytes: int | None = None, **meta: object) -> None:
        """Add a node that has reported these trees."""
        self.cluster.put(node, **meta)  # type: ignore[arg-type]
        report = FilesReport(node, "life", 1, roots, whole=True, free_bytes=free_bytes)
        assert self.office.dispatcher.files.report(report)

    def absence(self, root: str) -> str:
        return str(self.office.dispatcher.files.absence(root))

    async def turn(self) -> list[tuple[str, str]]:
        """Run the loop until it sends no more requests, and return the (root, node) pairs it requested."""
        before = len(self.asked)
        while True:
            count = len(self.asked)
            await self.loop.turn()
            for _ in range(5):
                await asyncio.sleep(0)
            if len(self.asked) == count:
                return sorted(self.asked[before:])


@pytest.fixture
async def keeper(tmp_path: Path) -> AsyncIterator[Keeper]:
    office = LeaderWithWorkers(str(tmp_path / "state.db"))
    await office.dispatcher.begin_term()
    made = Keeper(office)
    yield made
    made.gate.set()
    office.close()


async def test_files_of_a_dead_node_are_copied_after_the_delay(keeper: Keeper) -> None:
    keeper.name(A)
    keeper.join("n1", A)
    keeper.join("n2", A)
    keeper.join("n3")
    assert await keeper.turn() == []
    keeper.cluster.put("n2", State.DEAD)
    keeper.cluster.gone_for = PATIENCE - 1
    assert await keeper.turn() == [], "it may only be restarting"
    assert keeper.office.dispatcher.files.holders(A) == {"n1"}, "but it is not a source meanwhile"
    keeper.cluster.gone_for = PATIENCE
    assert await keeper.turn() == [(A, "n3")]


async def test_small_trees_of_a_long_backlog_are_copied_in_bundles(keeper: Keeper) -> None:
    large, *small = roots = many(250)
    for root in roots:
        keeper.name(root)
    keeper.small = set(small)
    keeper.join("n1", *roots)
    keeper.join("n2")
    assert await keeper.turn() == [(large, "n2")]
    assert [len(bundle) for bundle in keeper.bundles] == [100, 100, 50]
    assert keeper.office.dispatcher.files.count("n2") == keeper.loop.stats["copies_made"] == 250


async def test_fully_replicated_files_are_copied_to_a_new_node(keeper: Keeper) -> None:
    keeper.name(A, copies=-1)
    keeper.name(B)
    keeper.join("n1", A, B)
    keeper.join("n2", A, B)
    assert await keeper.turn() == []
    keeper.join("n3")
    assert await keeper.turn() == [(A, "n3")]


async def test_new_leader_copies_nothing_before_all_nodes_have_reported(keeper: Keeper) -> None:
    keeper.name(A)
    keeper.join("n1", A)
    for late in ("n2", "n3"):
        keeper.cluster.put(late)
    assert await keeper.turn() == []
    keeper.join("n3")
    assert await keeper.turn() == [], "n2 may have it"
    keeper.join("n2", A)
    assert await keeper.turn() == []


async def test_corrupt_copy_is_replaced_elsewhere_if_its_node_rejects_it(keeper: Keeper) -> None:
    keeper.name(A)
    keeper.join("n1", A)
    keeper.join("n2", A)
    keeper.join("n3", B)
    assert keeper.office.dispatcher.files.report(FilesReport("n2", "life", 2, (), (A,)))
    keeper.answers["n2"] = "its disk is full"
    assert await keeper.turn() == [(A, "n2"), (A, "n3")]
    assert keeper.loop.stats == {"copies_made": 1, "copies_refused": 1}


async def test_concurrent_copies_are_limited_per_holder_and_per_target(keeper: Keeper) -> None:
    keeper.gate.clear()
    keeper.name(A, copies=-1)
    keeper.join("n1", A)
    for number in range(2, 8):
        keeper.join(f"n{number}")
    assert len(await keeper.turn()) == 2, "two per holder"
    keeper.gate.set()
    assert {node for _, node in [*keeper.asked, *await keeper.turn()]} == {f"n{number}" for number in range(2, 8)}
    roots = many(MOST_PER_NODE + 1)
    for root in roots:
        keeper.name(root)
    keeper.gate.clear()
    keeper.office.dispatcher.files.report(FilesReport("n1", "life", 2, roots))
    for node in [f"n{number}" for number in range(3, 8)]:
        keeper.cluster.known.pop(node)
    assert len(await keeper.turn()) == MOST_PER_NODE


async def test_files_that_only_dead_nodes_had_are_lost_until_one_is_back(keeper: Keeper) -> None:
    keeper.name(A)
    keeper.join("n1")
    keeper.join("n2", A)
    keeper.cluster.put("n2", State.DEAD)
    keeper.cluster.gone_for = PATIENCE
    assert await keeper.turn() == []
    assert keeper.absence(A) == "unavailable: only on node n2, which is away"
    keeper.cluster.gone_for = LOST_AFTER * PATIENCE
    assert await keeper.turn() == []
    assert keeper.loop.lost == {A}
    assert keeper.absence(A) == "lost with node n2"
    keeper.cluster.put("n2")
    assert await keeper.turn() == [(A, "n1")]
    await keeper.turn()
    assert not keeper.loop.lost
    assert not keeper.loop.short


async def test_backlog_is_copied_without_further_surveys_and_fewest_copies_first(keeper: Keeper, monkeypatch) -> None:
    monkeypatch.setattr("p2p.filestore.bulk_copies.LEAST_COPIES", 1_000)
    roots = many(100)
    for root in (*roots, C):
        keeper.name(root, copies=3)
    keeper.join("n1", *roots, C)
    keeper.join("n2", *roots)
    keeper.join("n3")
    await keeper.loop.turn()
    for _ in range(500):
        await asyncio.sleep(0)
    assert sorted(keeper.asked[:2]) == [(C, "n2"), (C, "n3")]
    assert len(keeper.asked) == 102


async def test_new_leader_copies_nothing_while_the_previous_one_restarts(keeper: Keeper) -> None:
    keeper.name(A)
    keeper.join("n1", A)
    keeper.join("n3")
    keeper.cluster.put("n2", State.LEFT)
    keeper.cluster.gone_for = PATIENCE - 1
    assert await keeper.turn() == []
    keeper.cluster.gone_for = PATIENCE
    assert await keeper.turn() == [(A, "n3")]


async def test_leaving_node_takes_no_copy_and_its_own_do_not_count(keeper: Keeper) -> None:
    keeper.name(A)
    keeper.join("n1", A)
    keeper.join("n2", A, leaving=True)
    keeper.join("n3", leaving=True)
    keeper.join("n4", B, C)
    assert await keeper.turn() == [(A, "n4")]


async def test_copy_goes_to_the_node_with_free_space(keeper: Keeper) -> None:
    keeper.name(A)
    keeper.join("n1", A)
    keeper.join("n2", free_bytes=50 << 20)
    keeper.join("n3", B, C, free_bytes=500 << 20)
    assert await keeper.turn() == [(A, "n3")]


async def test_one_copy_goes_to_a_node_that_is_not_spot(keeper: Keeper) -> None:
    keeper.name(A)
    keeper.name(B)
    keeper.join("n1", A, B, spot=True)
    keeper.join("n2", B, spot=True)
    keeper.join("n3", spot=True)
    keeper.join("n4", C, free_bytes=500 << 20)
    assert await keeper.turn() == [(A, "n4"), (B, "n4")]


async def test_only_copies_beyond_the_wanted_number_are_surplus(keeper: Keeper) -> None:
    async def surplus(*, named: bool = True) -> list[str]:
        await keeper.turn()
        dispatcher = keeper.office.dispatcher
        return [node for node in keeper.cluster.known if await surplus_on(dispatcher, node, [A], named=named)]

    keeper.name(A)
    for node in ("n1", "n2", "n3"):
        keeper.join(node, A)
    keeper.join("n4", A, spot=True)
    assert len(await surplus()) == 2 and "n4" in await surplus()
    assert await surplus(named=False) == []
    keeper.cluster.put("n1", State.DEAD)
    keeper.cluster.put("n2", leaving=True)
    assert await surplus() == []


async def test_new_leader_reports_no_loss_before_it_has_heard_from_every_node(keeper: Keeper) -> None:
    keeper.name(A)
    keeper.join("n1")
    keeper.cluster.put("n2")
    keeper.cluster.put("n3", State.DEAD)
    keeper.cluster.gone_for = LOST_AFTER * PATIENCE
    await keeper.turn()
    keeper.now += REPORT_SECONDS
    await keeper.turn()
    assert keeper.absence(A).startswith("not located yet")
    keeper.join("n2")
    await keeper.turn()
    assert keeper.absence(A) == "lost with node n3 (presumably)"
