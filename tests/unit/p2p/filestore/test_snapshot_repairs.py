"""The repair of snapshots' copies sends no byte that a job does not need."""

from __future__ import annotations

import pytest

from coordination.leader.snapshots.offers import CandidateSnapshot, OfferedSnapshots
from coordination.leader.snapshots.site_copies import next_site_copies
from coordination.queue import commands as c
from p2p.cluster.membership.member import State
from tests.unit.coordination.queue.test_snapshot_ranking import state
from tests.unit.coordination.queue.test_snapshots import snapshot
from tests.unit.p2p.filestore.test_file_copies import A, B, C, replicator  # noqa: F401 - a fixture


class Training:
    """The job ``a`` in a cluster of the nodes n1 to n5."""

    def __init__(self, replicator):  # noqa: F811
        self.replicator, self.leader, self.turn, self.attempt = replicator, replicator.leader, replicator.turn, 0

    def place(self, *hosts, is_started=True):
        now, self.attempt = self.leader.clock.now, self.attempt + 1
        if self.attempt == 1:
            self.leader.submit("a", requires=f'{{"nodes":{len(hosts)}}}' if hosts[1:] else "{}")
        places = tuple(c.Place(host, None) for host in hosts)
        self.leader.apply(c.ClaimGang(now, 1, places) if hosts[1:] else c.Claim(now, hosts[0], (c.Pick(1, None),)))
        for host in hosts if is_started else ():
            self.leader.apply(c.Begin(now, host, (c.Began("a", self.attempt, now),)))

    def save(self, *members):
        now = self.leader.clock.now
        self.leader.apply(c.KeepSnapshots(now, (c.JobSnapshot("a", self.attempt, now, members),), by_attempt=True))

    def release(self):
        self.leader.apply(c.Release(self.leader.clock.now, ("a",), "asked"))

    def hold(self, **trees):
        for node in ("n1", "n2", "n3", "n4", "n5"):
            self.replicator.join(node, *trees.get(node, ()))


@pytest.fixture
def job(replicator):  # noqa: F811
    return Training(replicator)


async def test_older_snapshot_is_repaired_only_if_something_else_needs_it(job):
    job.place("n1")
    job.save(snapshot(A))
    job.save(snapshot(B))
    job.hold(n1=[B], n2=[A, B])
    assert (await job.turn(), job.replicator.leader.dispatcher.files.short) == ([], set())
    job.replicator.name(A)
    assert [root for root, _ in await job.turn()] == [A]


@pytest.mark.parametrize("event", ["released", "dead"])
async def test_host_counts_as_a_copy_while_its_attempt_runs(job, event):
    job.place("n1")
    job.save(snapshot(A))
    job.hold(n2=[A])
    assert (await job.turn(), job.replicator.leader.dispatcher.files.short) == ([], set())
    job.release() if event == "released" else job.replicator.cluster.put("n1", State.DEAD)
    assert [root for root, _ in await job.turn()] == [A]


async def test_host_never_receives_its_own_snapshot(job):
    job.replicator.settings.copies = 5
    job.place("n1")
    job.save(snapshot(A))
    job.hold(n2=[A])
    assert await job.turn() == [(A, "n3"), (A, "n4"), (A, "n5")]


@pytest.mark.parametrize(("copies", "missing"), [(1, set()), (2, {A})])
async def test_snapshot_that_the_host_gave_up_is_missing_if_another_node_should_have_it(job, copies, missing):
    job.replicator.settings.copies = copies
    job.place("n1")
    job.save(snapshot(A))
    job.hold()
    await job.turn()
    assert set(job.leader.dispatcher.files.missing) == missing


async def test_shard_whose_only_copy_is_on_another_member_is_repaired(job):
    job.place("n1", "n2")
    job.save(snapshot(A), snapshot(B))
    job.hold(n2=[A], n3=[B])
    ((root, node),) = await job.turn()
    assert (root, node != "n1") == (A, True)


async def test_repair_is_cancelled_when_a_newer_snapshot_is_recorded(job):
    job.place("n1")
    job.save(snapshot(A))
    job.hold(n1=[A, B], n2=[B])
    job.replicator.gate.clear()
    assert len(await job.turn()) == 1
    job.save(snapshot(B))
    await job.turn()
    job.replicator.gate.set()
    await job.turn()
    assert job.leader.dispatcher.files.holders(A) == {"n1"}


@pytest.mark.parametrize("is_claimed", [False, True])
async def test_repair_goes_to_the_node_that_restores_the_snapshot(job, is_claimed):
    job.place("n1")
    job.save(snapshot(A, checkpoints=C))
    job.hold(n2=[A, C], n4=[B])
    job.release()
    if is_claimed:
        job.place("n4", is_started=False)
    else:
        job.leader.dispatcher.rounds.planner.preferred[1] = ["n4"]
    assert await job.turn() == [(A, "n4"), (C, "n4")]


async def test_trees_of_one_snapshot_are_repaired_on_the_same_node(job):
    job.place("n1")
    job.save(snapshot(A, checkpoints=C))
    job.hold(n1=[A, C])
    (_, first), (_, second) = await job.turn()
    assert first == second


class FarTraining(Training):
    """It runs on n1, and its snapshots get their second copy on n2. Only n5 is at another site."""

    def __init__(self, replicator):  # noqa: F811
        super().__init__(replicator)
        for node in ("n1", "n2", "n3", "n4", "n5"):
            replicator.join(node, site="there" if node == "n5" else "here")
        self.place("n1")
        replicator.gate.clear()

    async def offer(self, save):
        """Returns the saves that the queue keeps, the newest first."""
        dispatcher, root = self.leader.dispatcher, f"{save:064}"
        for node in ("n1", "n2"):
            dispatcher.files.note_copy(root, node)
        candidate = CandidateSnapshot(save, state(root, save), 0, 0, None)
        await dispatcher.snapshots.offer([OfferedSnapshots("a", 1, 0, 1, False, (candidate,))])
        await self.turn()
        live = await dispatcher.ask(lambda reader: reader.files.live_trees())
        return [int(root) for (root,) in live[root].ranking]

    async def let_copy_arrive(self):
        self.replicator.gate.set()
        self.replicator.gate.clear()
        await self.turn()


async def test_snapshots_reach_another_site_although_the_job_saves_faster(replicator):  # noqa: F811
    job = FarTraining(replicator)
    holders = job.leader.dispatcher.files
    assert [await job.offer(save) for save in range(1, 5)][-1] == [4, 3, 1]
    assert holders.jobs_in_one_place == {"a"}
    await job.let_copy_arrive()
    assert [await job.offer(save) for save in range(5, 8)][-1] == [7, 6, 4, 1]
    assert not holders.jobs_in_one_place
    await job.let_copy_arrive()
    assert await job.offer(8) == [8, 7, 4]
    assert [(int(root), node) for root, node in replicator.asked] == [(1, "n5"), (4, "n5"), (7, "n5")]


async def test_new_leader_keeps_the_snapshots_at_another_site_until_it_knows_the_holders(replicator):  # noqa: F811
    job = FarTraining(replicator)
    for save in range(1, 5):
        await job.offer(save)
    job.leader.dispatcher.files.site_copies = None
    assert await job.offer(5) == [5, 4, 1]


async def test_cluster_at_one_site_keeps_two_snapshots(replicator):  # noqa: F811
    job = FarTraining(replicator)
    replicator.join("n5", site="here")
    assert ([await job.offer(save) for save in range(1, 5)][-1], replicator.asked) == ([4, 3], [])


async def test_archived_snapshot_needs_no_other_site(replicator):  # noqa: F811
    job = FarTraining(replicator)
    holders = job.leader.dispatcher.files
    holders.archived = {f"{1:064}"}
    await job.offer(1)
    assert (replicator.asked, holders.jobs_in_one_place) == ([], set())


def test_jobs_take_turns_on_the_link_to_another_site():
    by_job, arrived, served = {}, set(), []
    for save in range(6):
        snapshots = {job: [(f"{job}{number}",) for number in range(save, -1, -1)] for job in "abc"}
        by_job = next_site_copies(by_job, snapshots, arrived.__contains__)
        served.append(job := next(iter(by_job)))
        arrived.update(by_job[job].crossing)
    assert "".join(served) == "abcabc"


@pytest.mark.parametrize("state", [State.SUSPECT, State.DEAD])
async def test_snapshot_at_another_site_is_kept_while_that_site_is_away(replicator, state):  # noqa: F811
    job = FarTraining(replicator)
    await job.offer(1)
    await job.let_copy_arrive()
    replicator.cluster.put("n5", state, site="there")
    assert [await job.offer(save) for save in range(2, 6)][-1] == [5, 4, 1]


@pytest.mark.parametrize(("far_nodes", "copied"), [(["n4", "n5"], [A, B]), (["n4"], [A])])
async def test_gang_at_two_sites_does_not_rely_on_the_copies_that_its_hosts_will_give_up(job, far_nodes, copied):
    """Unless the host is the only node at its site."""
    job.place("n1", "n4")
    job.save(snapshot(A), snapshot(B))
    trees = {"n1": [A], "n2": [A, B], "n4": [B]}
    for node in ("n1", "n2", *far_nodes):
        job.replicator.join(node, *trees.get(node, ()), site="there" if node in far_nodes else "here")
    asked = await job.turn()
    assert [root for root, node in asked if node in far_nodes] == copied and (B, "n4") not in asked
    assert not job.leader.dispatcher.files.jobs_in_one_place
