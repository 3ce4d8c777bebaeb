"""Kinds that are services: their instances, what they follow and publish, and the room that they leave."""

import asyncio

import pytest

from coordination.errors import InvalidInput, Refused
from coordination.jobs.values.services import NO_PORT, Readiness
from coordination.leader.auto_submit.service_updates import SHORT_DRAIN_MS, ServiceUpdates
from coordination.leader.term.rounds import WorkerCapacity
from coordination.leader.voters import Voters
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import RUNNING, Snapshot
from coordination.reads.specs import body_of
from tests.support.patience import HUNG
from tests.unit.coordination.leader.series.conftest import root_of
from tests.unit.coordination.scheduling.virtual_cluster import box

LOOP = """
kinds:
  rollout:
    service: true
    command: [./rollout, --seed, "{seed}", "{run}"]
    env: {NAME: "{run}-{seed}"}
    params: {seed: 1}
    follow: {policies: "best-{run}@last2"}
    outputs: ["batches/*"]
    publish: "rollouts-{run}"
    keep: 4
    populate: {pending: 2, seed_param: seed, vary: {run: [a, b]}}
  train:
    command: [./train]
    inputs: {batches: "rollouts-{run}@new", previous: "best-{run}@latest"}
    outputs: [model]
    publish: "best-{run}"
    keep: 2
    populate: {after: {"rollouts-{run}": 2}, vary: {run: [a, b]}}
"""
ENDPOINT = """
  endpoint:
    service: true
    command: [./serve]
    inputs: {best: best-a@latest}
    populate: {pending: 1}
"""
ANY_PORT = 40_000


class Cluster:
    """Plays workers that have a core for each job, and the leader's loops."""

    def __init__(self, fleet):
        self.fleet, self.cpus, self.jobs, self.listens = fleet, {"w": 8}, {}, set()

    async def start(self, text=LOOP):
        await self.fleet.elect()
        self.fleet.populator.when_ready(lambda: None)
        self.updates = ServiceUpdates(self.fleet.dispatcher)
        await self.deploy(text)

    async def deploy(self, text):
        await self.fleet.define(text, replace=True)
        await self.settle()

    async def settle(self, turns=3):
        dispatcher = self.fleet.dispatcher
        for _ in range(turns):
            await self.fleet.populate()
            await self.updates.turn()
            await asyncio.sleep(0)
            for lease in list(dispatcher.leases.by_job.values()):
                if lease.preempt_reason:
                    await dispatcher.release_in_progress([lease.job], "preempted")
            await asyncio.sleep(0)
            for worker in self.cpus:
                dispatcher.heartbeats.end_unlisted(worker, [])  # stopped attempts have exited
            await self._place()

    async def _place(self):
        dispatcher, claims = self.fleet.dispatcher, {}
        for worker, cpus in self.cpus.items():
            offer = box(worker, cpus=cpus, gpus=int(worker == "gpu"))
            dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 20))
            dispatcher.note_contact(worker)
            claims[worker] = asyncio.ensure_future(dispatcher.placement.claim(worker, wait_seconds=600))
        async with asyncio.timeout(HUNG):
            await asyncio.sleep(0)
            dispatcher.rounds.wake(everything=True)
            while dispatcher.rounds._rounds_task or dispatcher.rounds.expected._task or dispatcher.rounds._tasks:
                await asyncio.sleep(0)
            await asyncio.sleep(0)
        for worker, claim in claims.items():
            for job in () if claim.cancel() else claim.result()[0]:
                self.jobs[job["id"]] = job | {"worker": worker}
                await dispatcher.propose(
                    c.Begin(self.fleet.clock.now, worker, (c.Began(job["id"], job["attempt"], 1),))
                )
        await asyncio.sleep(0)
        for lease in dispatcher.leases.services():
            lease.readiness = Readiness(ANY_PORT) if lease.job in self.listens else Readiness(problem=NO_PORT)

    def running(self, kind=None, **params):
        jobs = [job for id, job in self.jobs.items() if self.fleet.reader.job(id)["state"] == "running"]
        return [job for job in jobs if kind in (None, job["kind"]) and params.items() <= job["params"].items()]

    def one(self, kind="rollout", **params):
        (job,) = self.running(kind, **params)
        return job

    async def publish(self, job, *numbers, content=None, mtime_us=0):
        saves = [
            c.SavedPath(
                b"batches/%d" % n, root_of((n, content or job["command"])), 1, 1, "", mtime_us, content or f"{n}"
            )
            for n in numbers
        ]
        return await self.fleet.dispatcher.live_files.publish(job["worker"], job["id"], job["attempt"], saves)

    async def window(self, job, has=""):
        news = await self.fleet.dispatcher.live_files.window(job["worker"], job["id"], job["attempt"], "policies", has)
        return news.versions, [row[0] for row in news.lacking]

    async def restart(self, job):
        await self.fleet.dispatcher.release_in_progress([job["id"]], "preempted")
        await self.settle()
        return self.jobs[job["id"]]

    def save(self, job):
        tree, now = Outputs(root_of("state"), 5, 1), self.fleet.clock.now
        snapshot = Snapshot(tree, tree, resumes=True, ending=RUNNING).packed()
        self.fleet.apply(c.KeepSnapshots(now, (c.JobSnapshot(job["id"], job["attempt"], now, (snapshot,)),)))


@pytest.fixture
def cluster(fleet):
    return Cluster(fleet)


# -- instances ---------------------------------------------------------------------------------------------------------


async def test_instances_share_a_name_and_no_start_repeats_a_seed(cluster):
    await cluster.start()
    starts = [*cluster.running(), await cluster.restart(cluster.one(run="a"))]
    await cluster.deploy(LOOP.replace("    service: true\n", "").replace("batches/*", "batches"))
    starts += cluster.running()
    seeds = [job["params"]["seed"] for job in starts]
    assert len(set(seeds)) == len(seeds) == 5 and [job["name"] for job in starts[:3]] == ["rollout"] * 3
    for job, seed in zip(starts, seeds, strict=True):
        assert (job["command"][2], job["env"]["NAME"]) == (str(seed), f"{job['params']['run']}-{seed}")


async def test_only_a_changed_program_replaces_an_instance(cluster):
    await cluster.start()
    first = cluster.running()
    await cluster.deploy(LOOP.replace("pending: 2", "pending: 3").replace("keep: 4", "keep: 9"))
    assert cluster.running()[:2] == first and len(cluster.running(run="a")) == 2
    await cluster.deploy(LOOP.replace("./rollout", "./other").replace("keep: 4", "keep: 9"))
    assert [job["command"][0] for job in cluster.running()] == ["./other"] * 2
    await cluster.fleet.revert(1)
    await cluster.settle()
    assert [job["command"][0] for job in cluster.running()] == ["./rollout"] * 2
    plan = await cluster.fleet.applier.apply(cluster.fleet.dispatcher.kinds.parse("kinds: {}"), dry_run=True)
    assert all(job["id"] in plan["warnings"][-1] for job in cluster.running())
    await cluster.deploy("kinds: {}")
    assert cluster.running() == []


async def test_endpoint_waits_for_a_model_and_stays_until_its_successor_is_ready(cluster):
    await cluster.start(LOOP + ENDPOINT)
    assert cluster.running("endpoint") == []
    assert "waiting for the first version of best-a" in await cluster.fleet.why("endpoint")
    cluster.fleet.put("best-a", "first")
    await cluster.settle()
    cluster.listens.add((old := cluster.one("endpoint"))["id"])
    await cluster.settle(1)
    await cluster.deploy(LOOP + ENDPOINT.replace("./serve", "./other"))
    await cluster.settle(10)
    _, new = cluster.running("endpoint")
    assert cluster.running("endpoint")[0] == old
    cluster.listens.add(new["id"])
    await cluster.settle(3 + round(old["grace_seconds"]))
    assert cluster.running("endpoint") == [new]


async def test_replicas_without_room_are_replaced_one_at_a_time(cluster):
    text, cluster.cpus = "kinds: {web: {service: true, command: [./serve], populate: {pending: 2}}}", {"w": 2}
    await cluster.start(text)
    cluster.listens.update(cluster.jobs)
    await cluster.settle(1)
    await cluster.deploy(text.replace("./serve", "./other"))
    await cluster.settle(3 * SHORT_DRAIN_MS // 1_000)
    assert sorted(job["command"] for job in cluster.running()) == [["./other"], ["./serve"]]
    cluster.listens.update(cluster.jobs)
    await cluster.settle(3 * SHORT_DRAIN_MS // 1_000)
    assert [job["command"] for job in cluster.running()] == [["./other"]] * 2


async def test_endpoint_that_stops_first_does_not_wait_for_another_run(cluster):
    endpoint = ENDPOINT.replace("best-a@latest}", '"best-{run}@latest"}\n    outputs: [log]')
    await cluster.start(LOOP + endpoint.replace("pending: 1", "pending: 2, vary: {run: [a, b]}"))
    for model in (1, 2):
        cluster.fleet.put("best-a", model)
        await cluster.settle(3 * SHORT_DRAIN_MS // 1_000)
        cluster.listens.add((job := cluster.one("endpoint"))["id"])
        assert job["inputs"]["best"]["version"] == model
        await cluster.settle(1)


async def test_instances_wait_until_all_voters_are_upgraded(fleet):
    await fleet.elect("kinds: {web: {service: true, command: [./serve], populate: {pending: 1}}}")
    fleet.dispatcher.voters = lambda: Voters(False, ("n2",))
    fleet.populator.when_ready(lambda: None)
    await fleet.populate()
    assert fleet.ids("web") == []


async def test_successor_gets_the_outputs_that_are_not_published(cluster):
    text = "kinds: {db: {service: true, command: [./serve], outputs: [state], populate: {pending: 1}}}"
    await cluster.start(text)
    cluster.save(old := cluster.one("db"))
    await cluster.deploy(text.replace("./serve", "./other"))
    (new,) = (row for row in cluster.fleet.reader.service_instances())
    assert new.spec["from"]["."]["job"] == old["id"]


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("@last2", "@latest", "could mix the files of two versions"),
        ("@last2", "@new", "follow a window such as"),
        ("@last2", "", "only a component can follow another"),
        ('follow: {policies: "best-{run}@last2"}', 'inputs: {policy: "best-{run}@latest"}', "let it `follow` best-a"),
        ("pending: 2", "pending: 1", "only 1 of its 2 variants"),
        ("pending: 2", "after: {best-a: 1}", "a service never completes"),
        ("    service: true\n", "", "only a service that publishes"),
        ("keep: 4", "keep: 4\n    nodes: 2", "only a service on one node"),
        ("batches/*", "policies/*", "inside the input"),
    ],
)
async def test_mistakes_are_rejected(cluster, old, new, error):
    with pytest.raises(InvalidInput, match=error):
        await cluster.fleet.applier.apply(cluster.fleet.dispatcher.kinds.parse(LOOP.replace(old, new)), dry_run=True)


# -- room --------------------------------------------------------------------------------------------------------------


async def test_instances_leave_room_for_a_triggered_job_and_share_the_rest(cluster):
    cluster.cpus = {"v": 2, "w": 3}
    await cluster.start(
        LOOP.replace("pending: 2", "pending: 6").replace("[a, b]}}\n  train", "[a, a, a, b, b, b]}}\n  train")
    )
    await cluster.settle()
    assert [len(cluster.running(run=run)) for run in "ab"] == [2, 2]
    assert "4 of 6 instances running; 2 leaving room for one job of train" in await cluster.fleet.why("rollout")
    assert cluster.fleet.dispatcher.rounds.room.surplus() == 2  # which raise no alert
    instances = cluster.running()
    await cluster.publish(instances[0], 1, 2)
    await cluster.settle(8)
    assert cluster.running("rollout") == instances and cluster.running("train")


async def test_instances_keep_off_the_only_node_that_suits_the_triggered_job(cluster):
    cluster.cpus = {"gpu": 4, "w": 2}
    await cluster.start(LOOP.replace("[./train]", "[./train]\n    requires: {gpus: 1, cpus: 4}"))
    assert [job["worker"] for job in cluster.running()] == ["w", "w"]


@pytest.mark.parametrize(("cpus", "hosts"), [((8, 8, 8), "uvw"), ((8, 1, 0.5), "uuv")])
async def test_instances_of_a_series_prefer_different_nodes(cluster, cpus, hosts):
    cluster.cpus = dict(zip("uvw", cpus, strict=True))
    await cluster.start("kinds: {web: {service: true, command: [./serve], populate: {pending: 3}}}")
    assert sorted(job["worker"] for job in cluster.running()) == list(hosts)


async def test_triggered_kind_that_fits_nowhere_gets_no_room(cluster):
    cluster.cpus = {"w": 4}
    await cluster.start(
        LOOP.replace("[./train]", "[./train]\n    requires: {gpus: 1}").replace("pending: 2", "pending: 4")
    )
    await cluster.publish(cluster.running()[0], 1, 2)
    await cluster.settle(8)
    assert [job["attempt"] for job in cluster.running()] == [1] * 4


@pytest.mark.parametrize("priority", [50, 60])
async def test_instance_takes_turns_with_a_job_that_could_not_run_otherwise(cluster, priority):
    cluster.cpus = {"w": 1}
    await cluster.start(LOOP.replace("[a, b]", "[a]").replace("keep: 4", f"keep: 4\n    priority: {priority}"))
    await cluster.publish(cluster.one(), 1, 2)
    await cluster.settle(10)
    cluster.fleet.finish(cluster.one("train")["id"], "model")
    await cluster.settle()
    assert cluster.one()["inputs"]["policies"]["versions"] == "1"


# -- following ---------------------------------------------------------------------------------------------------------


async def test_window_moves_and_holds_its_versions(cluster):
    await cluster.start()
    fleet, job = cluster.fleet, cluster.one(run="a")
    assert await cluster.window(job) == ("", [])
    fleet.put("best-a", 1, 2, 3)
    assert await cluster.window(job, "1-2") == ("2-3", [3])
    fleet.put("best-a", 4, 5, keep=1)
    assert fleet.versions("best-a") == [2, 3, 5]
    assert await cluster.window(job, "2-3") == ("3+5", [5])
    assert body_of(fleet.reader.stored.find(job["id"]), fleet.dispatcher.kinds)["follow"] == {
        "policies": "best-a@last2"
    }


async def test_retry_of_a_job_chooses_again_only_what_it_follows(fleet):
    fleet.put("net", 1)
    job = await fleet.job(inputs={"fixed": "net@last1"}, follow={"current": "net@last1"})
    fleet.start(job)
    fleet.put("net", 2)
    fleet.apply(c.Release(fleet.clock.now, (job,), "preempted"))
    assert {path: given["versions"] for path, given in fleet.start(job)["inputs"].items()} == {
        "fixed": "1",
        "current": "2",
    }


# -- publishing --------------------------------------------------------------------------------------------------------


async def test_save_is_published_once_through_repetitions_and_restarts(cluster):
    await cluster.start(LOOP.replace("keep: 4", "keep: 9"))
    job = cluster.one(run="a")
    for mtime_us, content in enumerate("abba"):  # the last one changes the path back
        await cluster.publish(job, 1, content=content, mtime_us=mtime_us)
    await cluster.publish(job, 1, content="b", mtime_us=1)  # a request that was delayed
    assert cluster.fleet.versions("rollouts-a") == [1, 2, 3]
    later = await cluster.restart(job)
    with pytest.raises(Refused):
        await cluster.publish(job, 2)
    await cluster.publish(later, 1, content="b", mtime_us=7)  # an older snapshot has it
    assert cluster.fleet.versions("rollouts-a") == [1, 2, 3]


async def test_last_saves_are_published_after_a_deploy_but_not_after_a_cancellation(cluster):
    await cluster.start()
    cancelled, outdated = cluster.running()
    await cluster.fleet.dispatcher.propose(c.Cancel(cluster.fleet.clock.now, (cancelled["id"],), "by hand"))
    await cluster.fleet.define(LOOP.replace("./rollout", "./other"), replace=True)
    await cluster.updates.turn()
    assert cluster.running() == [] and (await cluster.publish(outdated, 1)).outcomes[0].version == 1
    with pytest.raises(Refused):
        await cluster.publish(cancelled, 1)


async def test_instance_pauses_while_a_reader_is_keep_behind(cluster):
    await cluster.start()
    job, other = cluster.running()
    await cluster.publish(job, *range(5))
    await cluster.settle(1)
    receipt = await cluster.publish(job, 5)
    assert "train run=a has not used" in receipt.pause and len(cluster.fleet.versions("rollouts-a")) == 5
    assert not (await cluster.publish(other)).pause
    cluster.fleet.finish(cluster.one("train")["id"], "model")
    cluster.fleet.clock.advance(1_000)
    assert (await cluster.publish(job, 5))[1:] == (4, "")


async def test_equal_saves_under_new_names_raise_the_alert(cluster):
    await cluster.start()
    await cluster.publish(cluster.one(run="a"), *range(4), content="same")
    assert [found.kind for found in await cluster.fleet.populator.stagnations()] == ["rollout"]


async def test_roll_back_withdraws_what_a_worker_made_since_and_restarts_it_without_its_files(cluster):
    await cluster.start()
    fleet, (job, other) = cluster.fleet, cluster.running()
    for number in (1, 2):
        fleet.put("best-a", number)
        await cluster.window(job)
        await cluster.publish(job, number)
    cluster.save(job)
    plan = fleet.roll_back("best-a", 1)
    assert (plan["withdrawn"], plan["restarted"]) == (["best-a@2", "rollouts-a@2"], [job["id"]])
    assert "withdrawn" in (await cluster.publish(job, 3)).outcomes[0].problem
    await cluster.settle()
    later = cluster.one(run="a")
    assert (later["id"], later["attempt"], later.get("snapshots")) == (job["id"], 2, None)
    assert (await cluster.publish(later, 2)).outcomes[0].version == 3 and cluster.one(run="b") == other


async def test_trainer_is_not_restarted_by_its_own_model_but_by_another(cluster):
    trainer = {"service": True, "name": "trainer", "inputs": {"old": "net@latest"}, "outputs": "m", "publish": "net"}
    await cluster.start("kinds: {plain: {command: [./any]}}")
    await cluster.fleet.job(**trainer)
    await cluster.settle()
    job = cluster.one("command")
    await cluster.publish(job, 1, 2)
    await cluster.settle(10)
    assert cluster.one("command") == job and cluster.fleet.versions("net") == [1, 2]
    cluster.fleet.put("net", "uploaded")
    assert "the newest is now net@3" in (await cluster.publish(job, 3)).outcomes[0].problem
    await cluster.settle(10)
    assert cluster.one("command")["inputs"]["old"]["version"] == 3


async def test_member_cannot_take_the_files_of_anothers_service(cluster):
    await cluster.start("kinds: {plain: {command: [./any]}}")
    cluster.fleet.put("net", 1, 2, user="ann")
    await cluster.fleet.job(service=True, name="bobs", user="bob", follow={"policies": "net@last1"})
    await cluster.settle()
    job = cluster.one("command")
    assert cluster.fleet.roll_back("net", 1, user="ann", only_own=True)["jobs_of_others"] == [job["id"]]
    cluster.fleet.put("other", 1, 2)
    cluster.fleet.roll_back("other", 1)
    await cluster.settle()
    assert cluster.one("command") == job and await cluster.window(job, "2") == ("1", [1])
