"""Which trees a follower gets and may read, and what an untrusted node means for the other components of its job."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from coordination.jobs.features import CLOSED_HOST, CONFINE
from coordination.leader.components.following import FINAL, GATHER_MS, Announcement, Poll
from coordination.leader.files.lost import Absence
from coordination.queue import commands as c
from coordination.queue import origins
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import COMPLETED, RUNNING, Snapshot
from tests.unit.coordination.leader.components.components_cluster import Cluster, component
from tests.unit.coordination.leader.test_new_leader import leading

LEARNER = component("learner", gpus=1, ports=[9_999], follow={"games": "players"})
PLAYERS = component("players", cpus=3, count=2, follow={"models": "learner"})
CLIENTS = component("players", cpus=3, count=2, needs=["learner"], reconnects=True)


@pytest.fixture
async def cluster(tmp_path):
    async with leading(Cluster(str(tmp_path / "state.db"))) as made:
        yield made


def root(n):
    return f"{n:064x}"


def save(cluster, id, path, *numbers, ending=RUNNING):
    """Records a snapshot whose members have these followed trees, and private ones with 1000 more."""
    trees = ((Outputs(root(1000 + n), 1, 1), {path: Outputs(root(n), 1, 1)}) for n in numbers)
    members = tuple(Snapshot(whole, ending=ending, followed=followed).packed() for whole, followed in trees)
    now = cluster.clock.now
    cluster.apply(c.KeepSnapshots(now, (c.JobSnapshot(id, cluster.record(id)["attempt"], now, members),)))


async def roots_for(cluster, worker, id, attempt, path):
    news = await cluster.dispatcher.following.news(worker, Poll(id, attempt, path, {}, ()))
    return [int(root, 16) for offer in news.offers for root in offer.roots]


async def told(cluster, id, path):
    record = cluster.record(id)
    return await roots_for(cluster, record["worker"], id, record["attempt"], path)


async def started(cluster, *components, nodes=("a", "b")):
    for name in nodes:
        cluster.add_node(name, gpus=1)
        cluster.workers[name].total = replace(
            total := cluster.workers[name].total, features=total.features | {CONFINE, CLOSED_HOST}
        )
    ids = await cluster.post(*components) if components else []
    await cluster.run_for(8)
    return ids


async def needed(cluster, *numbers):
    return sorted(int(digest, 16) for digest in await cluster.dispatcher.file_queries.needed(list(map(root, numbers))))


async def test_follower_gets_the_newest_tree_of_each_copy_also_after_it_has_completed(cluster):
    learner, players = await started(cluster, LEARNER, PLAYERS)
    assert await told(cluster, learner, "games") == []
    for n in (1, 2):
        save(cluster, f"{players}.0", "games", n)
    save(cluster, f"{players}.1", "games", 3, ending=COMPLETED)
    await cluster.exit(f"{players}.1", 0)
    await cluster.change_leader()
    assert await needed(cluster, 3, 1003) == [3, 1003]
    await cluster.run_for(GATHER_MS / 1000)
    assert await told(cluster, learner, "games") == [2, 3]


async def test_completed_copy_resumes_from_its_last_files_when_it_restarts_with_the_learner(cluster):
    learner, players = await started(cluster, LEARNER, component("players", cpus=3, count=2, needs=["learner"]))
    player = f"{players}.0"
    save(cluster, player, "games", 1)
    save(cluster, player, "games", 2, ending=COMPLETED)
    await cluster.exit(player, 0)
    assert await needed(cluster, 1, 1001, 2, 1002) == [2, 1002]
    await cluster.exit(learner, 1)
    await cluster.run_for(25)
    assert (cluster.record(player)["state"], cluster.record(player)["attempt"]) == ("running", 2)
    assert await needed(cluster, 1, 1001, 2, 1002) == [2, 1002]

    save(cluster, player, "games", 3, ending=COMPLETED)
    await cluster.exit(player, 0)
    await cluster.exit(learner, 0)
    assert await needed(cluster, 3, 1003) == [3]


async def test_completed_copy_that_nobody_follows_starts_over(cluster):
    """It has taken no snapshot at its end, so its newest one is from the middle of its work."""
    learner, judge = await started(
        cluster, component("learner", gpus=1, ports=[9_999]), component("judge", cpus=3, needs=["learner"])
    )
    save(cluster, judge, "results", 1)
    await cluster.exit(judge, 0)
    await cluster.exit(learner, 1)
    await cluster.run_for(25)
    assert (cluster.record(judge)["state"], cluster.record(judge)["attempt"]) == ("running", 2)
    assert await needed(cluster, 1001) == []


async def test_members_of_a_gang_are_followed_together_and_each_follows(cluster):
    learner, players = await started(
        cluster, LEARNER | {"nodes": 2, "requires": {"routes": "ignore", "cpus": 1}}, PLAYERS
    )
    save(cluster, learner, "models", 1, 2)
    save(cluster, f"{players}.0", "games", 3)
    assert await told(cluster, f"{players}.0", "models") == [1, 2]
    for node in ("a", "b"):
        assert len(await roots_for(cluster, node, learner, 1, "games")) == 1


async def test_tree_is_kept_for_a_slow_download_until_the_next_call_or_the_end_of_the_attempt(cluster):
    learner, players = await started(cluster, LEARNER, PLAYERS)
    save(cluster, learner, "models", 1)
    player = f"{players}.0"
    assert await told(cluster, player, "models") == [1]
    for n in (2, 3, 4):
        save(cluster, learner, "models", n)
    assert await needed(cluster, 1, 2, 3, 4) == [1, 3, 4]
    assert (await told(cluster, player, "models"), await needed(cluster, 1)) == ([4], [])
    await cluster.exit(player, 0)
    await cluster.step(1)
    assert cluster.dispatcher.following.roots() == set()


async def test_missing_tree_does_not_hold_up_the_other_copies(cluster):
    learner, players = await started(cluster, LEARNER, PLAYERS)
    for n in (0, 1):
        save(cluster, f"{players}.{n}", "games", n)
    cluster.dispatcher.files.missing = {root(0): Absence("away")}
    assert await told(cluster, learner, "games") == [1]


async def test_node_may_read_only_the_folders_that_its_attempts_follow(cluster):
    learner, players = await started(cluster, LEARNER, PLAYERS)
    home, leader = cluster.record(learner)["worker"], cluster.dispatcher
    (player,) = (copy for copy in (f"{players}.0", f"{players}.1") if cluster.record(copy)["worker"] != home)
    node = cluster.record(player)["worker"]
    save(cluster, learner, "models", 1)
    assert await roots_for(cluster, node, learner, 1, "games") == []
    assert [await told(cluster, player, path) for path in ("games", "models")] == [[], [1]]
    assert await leader.grants.readable(node) == {root(1)}


async def announce(cluster, id, path, number, node=None, rank=0, **fields):
    """Announces the edition whose only tree has this number."""
    record = cluster.record(id)
    announcement = Announcement(id, record["attempt"], rank, path, number=number, roots=[root(number)])
    return await cluster.dispatcher.following.announce(node or record["worker"], announcement._replace(**fields))


async def news(cluster, id, path, has=(), busy=()):
    record = cluster.record(id)
    poll = Poll(id, record["attempt"], path, {offer.name: offer.serial for offer in has}, busy)
    return await cluster.dispatcher.following.news(record["worker"], poll)


def offered(news):
    return [int(offer.roots[0], 16) for offer in news.offers]


async def test_edition_outranks_a_snapshot_and_is_kept_while_a_follower_receives_it(cluster):
    learner, players = await started(cluster, LEARNER, PLAYERS)
    save(cluster, learner, "models", 9)
    await announce(cluster, learner, "models", 1)
    first = await news(cluster, f"{players}.0", "models")
    for number in (2, 3):
        await announce(cluster, learner, "models", number)
    busy = await news(cluster, f"{players}.0", "models", first.offers, [learner])
    assert (offered(first), offered(busy), busy.newer, await needed(cluster, 1, 2, 3)) == ([1], [], [learner], [1, 3])
    assert offered(await news(cluster, f"{players}.0", "models", first.offers)) == [3]
    assert await needed(cluster, 1, 2, 3) == [3]


@pytest.mark.parametrize(("number", "expected"), [(1, [9]), (FINAL, [])])
async def test_result_of_a_completed_copy_is_offered_unless_its_final_edition_has_arrived(cluster, number, expected):
    learner, players = await started(cluster, LEARNER, PLAYERS)
    await announce(cluster, f"{players}.0", "games", number)
    first = await news(cluster, learner, "games")
    save(cluster, f"{players}.0", "games", 9, ending=COMPLETED)
    await cluster.exit(f"{players}.0", 0)
    await cluster.change_leader()
    assert offered(await news(cluster, learner, "games", first.offers)) == expected


async def test_follower_that_needs_its_source_waits_for_a_scan_after_its_first_poll(cluster):
    learner, players = await started(cluster, LEARNER, component("players", needs=["learner"], follow={"m": "learner"}))
    early = await announce(cluster, learner, "m", 1)
    await cluster.step(1)
    assert (await news(cluster, players, "m")).must_wait
    later = await announce(cluster, learner, "m", 1, ticket=early.ticket)
    assert (await news(cluster, players, "m")).must_wait
    await announce(cluster, learner, "m", 2, ticket=later.ticket)
    last = await news(cluster, players, "m")
    assert (last.must_wait, offered(last)) == (False, [2])


async def test_editions_of_a_gang_are_offered_once_they_share_a_moment(cluster):
    gang = LEARNER | {"nodes": 2, "requires": {"routes": "ignore", "cpus": 1}}
    learner, players = await started(cluster, gang, PLAYERS)
    await announce(cluster, learner, "models", 1, "a", settled_ms=1_000)
    await announce(cluster, learner, "models", 2, "b", 1, settled_ms=9_000, unchanged_ms=2_000, late="'x' is open")
    waiting = await news(cluster, f"{players}.0", "models")
    assert (offered(waiting), waiting.late) == ([], ["at learner, 'x' is open"])
    await announce(cluster, learner, "models", 3, "b", 1)
    assert offered(await news(cluster, f"{players}.0", "models")) == [1, 3]


async def put(cluster, kind, name, **body):
    cluster.apply(c.ChangeAccess(cluster.clock.now, (c.AccessChange(kind, name, json.dumps(body), None),)))
    await cluster.dispatcher.placement.read_trust()


@pytest.mark.parametrize("confines", [False, True])
async def test_copy_on_an_untrusted_node_marks_the_whole_job_and_restarts_what_must_be_confined(cluster, confines):
    await put(cluster, "confinement", "members", enabled=confines, untrusted_code=confines)
    await put(cluster, "untrusted_node", "rented", digest="0")
    learner, players = await started(cluster, LEARNER | {"trusted_only": True}, CLIENTS, nodes=["own"])
    assert not any(attempt.job.get("confined") for attempt in cluster.workers["own"].attempts.values())
    save(cluster, f"{players}.0", "games", 1)
    cluster.add_node("rented")
    while not cluster.workers["rented"].attempts:
        await cluster.step(1)
    assert await told(cluster, learner, "games") == ([] if confines else [1])
    assert await cluster.dispatcher.readiness.may_connect("rented", learner, 9_999) != confines
    await cluster.run_for(20)
    own = [attempt.job for attempt in cluster.workers["own"].attempts.values()]
    assert [(record["attempt"], record.get("confined", False)) for record in own] == [(1 + confines, confines)] * 2
    assert all("the untrusted node rented" in record["confined_because"] for record in own if confines)
    assert cluster.record(f"{players}.1")["attempt"] == 1
    await cluster.exit(learner, 0)
    assert origins.left_untrusted_files(cluster.reader._execute, learner)


async def test_job_that_stays_on_trusted_nodes_is_not_marked(cluster):
    await put(cluster, "untrusted_node", "rented", digest="0")
    learner, _ = await started(cluster, LEARNER, PLAYERS)
    await cluster.exit(learner, 0)
    assert not origins.left_untrusted_files(cluster.reader._execute, learner)
