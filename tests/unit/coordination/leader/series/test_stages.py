"""A triggered job takes the slot of the job that triggered it (`coordination.leader.term.expected_jobs`)."""

import asyncio

import pytest

from coordination.jobs.kinds import Kinds
from coordination.leader.term.expected_jobs import HOLD_MS
from coordination.leader.term.leases import Exit
from coordination.leader.term.rounds import WorkerCapacity
from coordination.scheduling.stages import stages_of
from tests.support.patience import HUNG
from tests.unit.coordination.leader.series.conftest import LEARNING
from tests.unit.coordination.scheduling.virtual_cluster import box

CHAIN = """
kinds:
  player:
    command: [./play]
    requires: {gpus: 1}
    outputs: [games]
    publish: games
    populate: {pending: 12}
  training:
    command: [./train]
    requires: {gpus: 1}  # of the training
    outputs: [net]
    publish: net
    populate: {after: {games: 2}}
  gauntlet:
    command: [./gauntlet]
    requires: {gpus: 1}
    outputs: [net]
    publish: best
    publish_if: {win_rate: 0.55}
    populate: {after: {net: 1}}
"""
TRAINING_NEEDS = "{gpus: 1}  # of the training"


class Node:
    """A worker that always has a claim. The populator has a turn only when a test gives it one."""

    def __init__(self, fleet):
        self.fleet, self.gpus, self.exits, self._claim = fleet, 1, (), None

    async def lead(self, text=CHAIN, **populator):
        await self.fleet.elect(text, **populator)
        self.fleet.populator.when_ready(lambda: None)
        self._claim = None

    async def start(self, text=CHAIN, gpus=1):
        """Returns the first players."""
        self.gpus = gpus
        await self.lead(text)
        await self.fleet.turn()
        return await self.given()

    async def given(self):
        """The ids of the jobs that it gets once the leader has nothing more to decide."""
        placement, rounds, offer = (
            self.fleet.dispatcher.placement,
            self.fleet.dispatcher.rounds,
            box("w", gpus=self.gpus),
        )
        placement.update_capacity(WorkerCapacity(offer, offer, 8, exits=self.exits))
        self._claim = self._claim or asyncio.ensure_future(placement.claim("w", wait_seconds=600))
        async with asyncio.timeout(HUNG):
            await asyncio.sleep(0)
            while not self._claim.done() and (rounds._rounds_task or rounds.expected._task or not rounds.parked("w")):
                await asyncio.sleep(0)
        if not self._claim.done():
            return []
        (jobs, _), self._claim = self._claim.result(), None
        return [job["id"] for job in jobs]

    async def after(self, job, **end):
        """Completes a job, and returns the jobs that start before the populator's next turn."""
        self.fleet.finish(job, job, **end)
        return await self.given()

    async def after_turn(self):
        await self.fleet.turn()
        return await self.given()

    async def last_player(self, text=CHAIN):
        """The running player whose games complete the training's trigger."""
        (first,) = await self.start(text)
        (second,) = await self.after(first)
        return second

    def kinds(self, jobs):
        return [self.fleet.reader.job(job)["kind"] for job in jobs]


@pytest.fixture
def node(fleet):
    return Node(fleet)


@pytest.mark.parametrize("pending", [1, 2, 12])
async def test_one_slot_runs_the_stages_in_turn(node, pending):
    (job,), order = await node.start(CHAIN.replace("pending: 12", f"pending: {pending}")), []
    for _ in range(12):
        order += node.kinds([job])
        node.fleet.clock.advance(20_000 if order[-1] == "player" else 1_000)
        (job,) = await node.after(job, result={"win_rate": 1}) or await node.after_turn()
    assert order == ["player", "player", "training", "gauntlet"] * 3


async def test_later_stage_goes_before_older_players_that_have_the_same_share(node):
    last = await node.last_player(CHAIN.replace("    command:", "    floor: 0\n    command:"))
    assert await node.after(last) == []
    assert node.kinds(await node.after_turn()) == ["training"]


async def test_only_the_room_for_the_triggered_job_is_kept(node):
    for player in await node.start(gpus=3):
        node.fleet.finish(player, player)
    assert node.kinds(await node.given()) == ["player", "player"]
    assert node.kinds(await node.after_turn()) == ["training"]


async def test_triggered_job_that_needs_two_slots_collects_them(node):
    first, second = await node.start(CHAIN.replace(TRAINING_NEEDS, "{gpus: 2}"), gpus=2)
    (third,) = await node.after(first)
    assert await node.after(second) == await node.after_turn() == []
    assert node.kinds(await node.after(third)) == ["training"]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (TRAINING_NEEDS, "{gpus: 2}"),
        (TRAINING_NEEDS, "{gpus: 1}\n    priority: 40\n    floor: 0"),
        (TRAINING_NEEDS, "{gpus: 1}\n    inputs: {data: absent@3}"),
        ("{games: 2}", "{games: 2, uploads: 1}"),
        ("{games: 2}", "{games: 2}, total: 0"),
    ],
    ids=["too large", "lower priority", "cannot be submitted", "another name lacks versions", "total reached"],
)
async def test_no_slot_is_kept_for_a_job_that_would_not_get_it(node, old, new):
    assert node.kinds(await node.after(await node.last_player(CHAIN.replace(old, new)))) == ["player"]


@pytest.mark.parametrize("has_failed", [False, True])
async def test_no_slot_is_kept_for_a_delayed_job(node, has_failed):
    text = CHAIN.replace("{games: 2}", "{games: 1}" if has_failed else "{games: 1}, every_seconds: 600")
    (player,) = await node.start(text.replace("{net: 1}", "{net: 9}"))
    assert await node.after(player) == []
    (training,) = await node.after_turn()
    (player,) = await node.after(training, ok=not has_failed)
    assert node.kinds(await node.after(player)) == ["player"]


async def test_user_with_less_usage_gets_the_slot(node):
    last = await node.last_player()
    job = await node.fleet.job(requires={"gpus": 1})
    assert await node.after(last) == [job]


async def test_slot_is_kept_while_the_last_player_stores_its_games(node):
    (first,) = await node.start()
    node.exits = (Exit(first, 1),)
    (second,) = await node.given()
    node.exits += (Exit(second, 1),)
    assert await node.given() == await node.after_turn() == await node.after(first) == await node.after(second) == []
    assert node.kinds(await node.after_turn()) == ["training"]


async def test_slot_is_released_when_the_gate_withholds(node):
    last = await node.last_player(
        CHAIN.replace("publish: games", "publish: games\n    publish_if: {games: 0}").replace(
            "{games: 2}", "{games: 1}"
        )
    )
    node.exits = (Exit(last, 1),)
    assert await node.given() == []
    assert node.kinds(await node.after(last, result={"games": -1})) == ["player"]


@pytest.mark.parametrize("is_storing", [False, True])
async def test_job_that_is_never_submitted_delays_the_players_once(node, is_storing):
    last = await node.last_player()
    if is_storing:
        node.exits = (Exit(last, 1),)
    else:
        node.fleet.finish(last, last)
    assert await node.given() == []
    node.fleet.clock.advance(HOLD_MS)
    await node.fleet.dispatcher.placement.tick()
    (player,) = await node.given()
    assert node.kinds([player, *await node.after(player)]) == ["player", "player"]


async def test_new_leader_keeps_the_slot(node):
    assert await node.after(await node.last_player()) == []
    await node.lead()
    assert await node.given() == []
    assert node.kinds(await node.after_turn()) == ["training"]


async def test_populator_that_is_switched_off_keeps_no_slot(node):
    assert await node.after(await node.last_player()) == []
    await node.lead(enabled=False)
    assert node.kinds(await node.given()) == ["player"]


async def test_claim_that_does_not_wait_still_gets_a_job(node):
    await node.lead()
    job, placement = await node.fleet.job(), node.fleet.dispatcher.placement
    node.fleet.put("games", 1, 2)
    placement.update_capacity(WorkerCapacity(box("w"), box("w"), 8))
    jobs, _ = await placement.claim("w", wait_seconds=0)
    assert [given["id"] for given in jobs] == [job]


def test_stages_follow_the_names_of_all_series():
    assert stages_of(Kinds.parse(LEARNING)).by_kind == {"training": 1, "gauntlet": 2}


@pytest.mark.parametrize(
    ("trigger", "stages"),
    [
        ("{best: 1}", {}),
        ("{net: 1}", {}),
        ("{games: 2, best: 1}", {"training": 1, "gauntlet": 2}),
        ("{uploads: 1}", {"gauntlet": 1}),
    ],
)
def test_kind_that_needs_no_earlier_stage_is_not_a_later_one(trigger, stages):
    assert stages_of(Kinds.parse(CHAIN.replace("{games: 2}", trigger))).by_kind == stages
