"""A service changes to the current version of its input, and takes connections meanwhile if it can."""

from unittest.mock import Mock

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.values.services import Readiness
from coordination.leader.auto_submit import service_updates
from coordination.leader.auto_submit.service_updates import (
    FIRST_START_MS,
    LONGEST_START_MS,
    REROUTED_MS,
    ROOM_MS,
    SHORT_DRAIN_MS,
    ServiceUpdates,
)
from coordination.pools.backlog import PATIENCE_MS
from coordination.pools.records import MachinePool, OfferedResources
from coordination.queue import commands as c
from coordination.queue.retry import HEALTHY_MS
from coordination.reads.specs import body_of
from p2p.features.pools.observer import PoolObserver
from tests.unit.coordination.leader.retrying.test_restarts import SERVICE, Restarting
from tests.unit.coordination.leader.series.conftest import root_of
from tests.unit.coordination.leader.test_new_leader import leading

ANY_PORT = 40_000


class Serving(Restarting):
    async def put(self, content, name="net", tags=()):
        put = c.PutFiles(self.clock.now, name, root_of(content), 1, 1, "data", tags, 0, 0, descent=True)
        await self.dispatcher.propose(put)

    async def roll_back(self, version, name="net"):
        return await self.dispatcher.propose(c.RollBack(self.clock.now, name, version))

    async def serve(self, port=ANY_PORT, **fields):
        job = await self.started(SERVICE | {"inputs": {"model": "net@latest"}} | fields)
        self.probe(job, port)
        return job

    async def restart(self, job):
        """Starts the next attempt, once the last one has exited."""
        self.clock.advance(1_000)
        self.dispatcher.heartbeats.end_unlisted("w", [])
        await self.start(job)

    def probe(self, job, port=ANY_PORT, connections=0):
        lease = self.dispatcher.leases.by_job[job]
        lease.readiness, lease.probed_at = Readiness(port, None if port else "no port", connections), self.clock.mono

    async def update(self, after_ms=0):
        self.clock.advance(after_ms)
        await self.updates.turn()
        await self.turn()

    async def drain(self, job):
        await self.update()
        self.clock.advance(REROUTED_MS)
        self.probe(job)
        await self.update()

    async def stand_in(self, worker="w"):
        """Starts the stand-in that the next turn adds."""
        await self.update()
        (job,) = self.stand_ins()
        await self.start(job, worker)
        return job

    def stand_ins(self):
        return [found.id for found in self.reader.service_instances() if found.stands_in_for]

    def takes_connections(self, job):
        lease = self.dispatcher.leases.by_job.get(job)
        return lease is not None and lease.readiness_now().port is not None

    def model(self, job):
        return self.record(job)["inputs"]["model"]["version"]

    async def alerts(self):
        return [finding.says for finding in await service_updates.findings(self.dispatcher)]


@pytest.fixture
async def leader(tmp_path):
    async with leading(Serving(str(tmp_path / "state.db"))) as made:
        made.updates = ServiceUpdates(made.dispatcher)
        await made.put("first", tags=("promoted",))
        yield made


@pytest.mark.parametrize("forgets", [False, True])
async def test_one_instance_is_always_ready_and_the_service_keeps_its_job(leader, forgets):
    job = await leader.serve()
    await leader.put("second")
    stand_in = await leader.stand_in()
    await leader.put("third")
    await leader.update(ROOM_MS)
    assert leader.takes_connections(job) and leader.stand_ins() == [stand_in] and leader.model(stand_in) == 2
    leader.probe(stand_in)
    if forgets:
        leader.updates = ServiceUpdates(leader.dispatcher)
    await leader.drain(job)
    await leader.update()
    await leader.update(ROOM_MS)
    assert leader.record(job)["state"] == "pending" and leader.takes_connections(stand_in)
    await leader.restart(job)
    await leader.update()
    assert leader.model(job) == 3 and leader.takes_connections(stand_in)
    leader.probe(job)
    await leader.drain(stand_in)
    await leader.update(LONGEST_START_MS)
    assert leader.takes_connections(job) and not leader.stand_ins() and leader.record(job)["attempt"] == 2
    assert leader.state._db.execute("SELECT first FROM readings").fetchall() == [(3,)]


async def test_open_connections_get_the_grace_period(leader):
    job = await leader.serve(grace_seconds=20)
    await leader.put("second")
    leader.probe(await leader.stand_in())
    await leader.update()
    for state in ("running", "pending"):
        leader.clock.advance(10_000)
        leader.probe(job, connections=1)
        await leader.update()
        assert leader.record(job)["state"] == state and not leader.takes_connections(job)


@pytest.mark.parametrize("fields", [{"fence": "strict"}, {"outputs": ["state"]}, {"cwd": "/srv"}])
async def test_service_with_files_or_a_strict_fence_stops_first(leader, fields):
    job = await leader.serve(**fields)
    await leader.put("second")
    await leader.drain(job)
    assert leader.record(job)["state"] == "pending" and not leader.stand_ins()


async def test_fixed_port_needs_another_node_and_without_room_the_service_stops_first(leader):
    job = await leader.serve(8000)
    await leader.put("second")
    await leader.update()
    await leader.update()
    assert await leader.claim("w") == [] and leader.takes_connections(job)
    await leader.update(ROOM_MS)
    await leader.update(SHORT_DRAIN_MS)
    assert not leader.stand_ins()
    await leader.restart(job)
    leader.probe(job, 8000)
    await leader.put("third")
    assert leader.model(await leader.stand_in("other")) == 3


async def test_model_that_does_not_start_raises_an_alert_and_the_old_one_stays(leader):
    job = await leader.serve(no_retry_exit_codes=[1])
    await leader.put("broken")
    await leader.exit(await leader.stand_in(), 1, error="bad weights")
    await leader.update(60_000)
    assert await leader.alerts() == ["the service web does not start with net@2: bad weights; it continues with net@1"]
    assert leader.takes_connections(job)
    await leader.put("repaired")
    await leader.update()
    assert leader.model(await leader.stand_in()) == 3 and not await leader.alerts()


@pytest.mark.parametrize("how", ["roll back", "drop"])
async def test_withdrawn_model_gets_no_connections_and_its_service_restarts(leader, how):
    await leader.put("poisoned")
    job = await leader.serve()
    if how == "drop":
        await leader.dispatcher.propose(c.DropFiles(leader.clock.now, "net", 2, by_hand=True, descent=True))
    else:
        plan = await leader.roll_back(1)
        assert (plan["restarted"], plan["cancelled"]) == ([job], [])
    await leader.update()
    assert not leader.takes_connections(job)
    await leader.drain(job)
    await leader.restart(job)
    assert leader.model(job) == 1
    assert (await leader.roll_back(1))["restarted"] == []


async def test_roll_back_cancels_a_service_that_names_the_version(leader):
    await leader.put("poisoned")
    job = await leader.serve(inputs={"model": "net@latest", "reference": "net@2"})
    plan = await leader.roll_back(1)
    assert (plan["restarted"], plan["cancelled"]) == ([], [job])


async def test_roll_back_ends_the_backoff_that_a_broken_model_has_caused(leader):
    await leader.put("broken")
    job = await leader.serve(None)
    await leader.exit(job, 1)
    leader.clock.advance(10_000)
    await leader.start(job)
    await leader.exit(job, 1, error="bad weights")
    assert await leader.alerts() == ["the service web does not start with net@2: bad weights"]
    await leader.roll_back(1)
    await leader.update()
    assert leader.record(job)["state"] == "pending" and not await leader.alerts()


async def test_quick_versions_do_not_keep_a_slow_service_from_starting(leader):
    job = await leader.serve(None)
    for n in range(3):
        await leader.put(n)
        await leader.update()
        await leader.update((FIRST_START_MS << n) - 1)
        assert leader.record(job)["state"] == "running"
        await leader.update(1)
        await leader.restart(job)
        leader.probe(job, None)


@pytest.mark.parametrize(
    ("text", "tags", "changes"),
    [("net@promoted", ("promoted",), True), ("net@promoted", (), False), ("net@last2", (), False), ("net", (), False)],
)
async def test_only_latest_and_tags_are_followed(leader, text, tags, changes):
    await leader.serve(inputs={"model": text})
    await leader.put("second", tags=tags)
    await leader.update()
    assert bool(leader.stand_ins()) == changes


async def test_stand_in_ends_with_its_service(leader):
    job = await leader.serve()
    await leader.put("second")
    stand_in = await leader.stand_in()
    assert leader.reader.services_named("web") == {None: job} and leader.record(stand_in)["stands_in_for"] == job
    await leader.dispatcher.propose(c.Cancel(leader.clock.now, (job,), "by hand"))
    await leader.update()
    assert leader.record(stand_in)["state"] == "cancelled"


async def test_rerun_of_a_service_follows_its_input_too(leader):
    job = await leader.serve()
    assert body_of(leader.reader.stored.find(job), leader.dispatcher.kinds)["inputs"] == {"model": "net@latest"}
    with pytest.raises(InvalidInput, match="NAME@NUMBER"):
        await leader.post({"service": True, "name": "other", "inputs": {"model": "net@latest=1"}})


async def test_model_that_fails_after_a_long_load_counts_as_broken(leader):
    job = await leader.serve()
    await leader.put("broken")
    stand_in = await leader.stand_in()
    leader.clock.advance(HEALTHY_MS)
    await leader.exit(stand_in, 1, error="out of memory")
    for after_ms in (0, ROOM_MS, SHORT_DRAIN_MS):
        await leader.update(after_ms)
        assert leader.takes_connections(job)
    await leader.start(stand_in)
    leader.probe(stand_in, None)
    leader.clock.advance(HEALTHY_MS)
    assert await leader.alerts() == [
        "the service web does not start with net@2: out of memory; it continues with net@1"
    ]
    leader.probe(stand_in)
    assert not await leader.alerts()


async def test_failed_stand_in_without_room_does_not_hold_back_the_next_version(leader):
    job = await leader.serve(retry_backoff_seconds=0)
    await leader.put("broken")
    await leader.exit(await leader.stand_in(), 1)
    await leader.put("repaired")
    for after_ms in (0, 0, 0, ROOM_MS, SHORT_DRAIN_MS):
        await leader.update(after_ms)
    assert leader.record(job)["state"] == "pending" and not leader.stand_ins()


async def test_service_on_a_cordoned_node_does_not_stop_to_make_room(leader):
    job = await leader.serve()
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="a fan")
    await leader.put("second")
    for after_ms in (0, 0, ROOM_MS, SHORT_DRAIN_MS):
        await leader.update(after_ms)
        assert leader.takes_connections(job)
    assert leader.model(await leader.stand_in("other")) == 2


async def test_stand_in_on_a_cordoned_node_does_not_stop_to_make_room(leader):
    job = await leader.serve()
    await leader.put("second")
    stand_in = await leader.stand_in()
    leader.probe(stand_in)
    await leader.drain(job)
    leader.dispatcher.heartbeats.end_unlisted("w", [])
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="a fan")
    await leader.put("third")
    for after_ms in (0, ROOM_MS):
        await leader.update(after_ms)
        assert leader.takes_connections(stand_in)


@pytest.mark.parametrize("others", [0, 2])
async def test_pool_rents_no_machine_for_a_stand_in(leader, others):
    await leader.serve(8000, requires={"cpus": 8})
    await leader.put("second")
    for _ in range(others):
        await leader.post({"requires": {"cpus": 16}})
    observer = PoolObserver(leader.dispatcher, Mock())
    pools = {"p": MachinePool(name="p", provider="command", resources=OfferedResources(cpus=16), max_nodes=9)}
    for after_ms in (0, 0, PATIENCE_MS):
        await leader.update(after_ms)
        assert await leader.claim("w") == []
        backlog, _ = observer.demand(pools)
    assert leader.stand_ins() and sum(waiting.jobs for waiting in backlog) == others
