"""What the leader makes of the nodes' reports on components, on the real queue."""

from __future__ import annotations

import asyncio

import pytest

from coordination.leader.components import readiness
from coordination.leader.components.readiness import DIRECT, DOWN, FORWARD, NEARBY, SETTLE_MS, SILENT_MS, UNKNOWN
from coordination.leader.term.leases import ComponentReport
from tests.unit.coordination.leader.components.components_cluster import Cluster, component
from tests.unit.coordination.leader.test_new_leader import leading

PORT = 9_999


class Job:
    """A learner on the node "gpu", and two players on "cpu"."""

    def __init__(self, cluster):
        self.cluster = cluster

    async def start(self, *, ports=(PORT,), **keys):
        self.cluster.add_node("gpu", gpus=1, cpus=1)
        self.cluster.add_node("cpu")
        learner = component("learner", gpus=1, ports=list(ports))
        self.learner, players = await self.cluster.post(
            learner, component("players", count=2, needs=["learner"], **keys)
        )
        self.player = f"{players}.0"
        await self.cluster.run_for(8)

    async def report(self, id, network, **fields):
        lease = self.cluster.dispatcher.leases.by_job[id]
        report = ComponentReport(id, lease.attempt, network, True)._replace(**fields)
        answers = await self.cluster.dispatcher.readiness.exchange(lease.worker, [report])
        return answers[0] if answers else None  # the attempt may end during the exchange

    async def listens(self, *ports, network="far", **fields):
        return await self.report(self.learner, network, **{"ports": ports, "loopback_ports": ports, **fields})

    async def asks(self, **fields):
        return await self.report(self.player, "here", **fields)

    async def waits(self):
        """What the player would wait for if it had not started."""
        self.cluster.dispatcher.leases.by_job[self.player].started_ms = None
        return (await self.asks(runs=False)).waits

    async def down_after(self, *reports):
        """The verdict on a failure of the player, after which these reports arrive."""
        asking = asyncio.create_task(readiness.needed_is_down(self.cluster.dispatcher, self.player))
        await asyncio.sleep(0)
        self.cluster.clock.advance(SETTLE_MS)
        for report in reports:
            await report
        self.cluster.clock.advance(SILENT_MS)
        return await asking


@pytest.fixture
async def job(tmp_path):
    async with leading(Cluster(str(tmp_path / "state.db"))) as cluster:
        yield Job(cluster)


async def test_attempt_waits_until_a_recent_report_shows_all_ports(job):
    await job.start(ports=(PORT, 8_000))
    assert await job.waits() == "waiting for a report on learner from gpu"
    await job.listens(PORT, 8_080)
    assert await job.waits() == "waiting for learner to listen on port 8000 (it listens on 9999, 8080)"
    await job.listens(PORT, 8_000, runs=False)
    assert await job.waits() == "waiting for learner, which is exiting"
    await job.listens(PORT, 8_000)
    assert await job.waits() == ""
    job.cluster.clock.advance(SILENT_MS + 1)
    assert await job.waits() == "waiting for a report on learner from gpu"
    await job.listens(PORT, 8_000)
    leases = job.cluster.dispatcher.leases
    leases.request_preemption(leases.by_job[job.learner], "drained", 0)
    assert await job.waits() == "waiting for learner, which is exiting"


async def test_report_from_before_the_wait_lets_no_attempt_start(job):
    """A player that is restarted because the learner's host has lost power is back within a second."""
    await job.start()
    await job.listens(PORT)
    job.cluster.clock.advance(1)
    assert await job.waits() == "waiting for a report on learner from gpu"


async def test_no_attempt_starts_while_a_component_has_no_copy_placed(job):
    await job.start()
    job.cluster.power_off("gpu")
    await job.cluster.dispatcher.release_in_progress([job.learner], "test")
    assert await job.waits() == "waiting until one copy of learner is placed"


async def test_port_is_forwarded_unless_it_is_on_the_same_loopback(job):
    await job.start()
    assert [(port.node, port.mode) for port in (await job.asks()).ports] == [("gpu", UNKNOWN)]
    for ports, fields, mode in (
        ((), {}, DOWN),
        ((PORT,), {}, FORWARD),
        ((PORT,), {"runs": False}, FORWARD),
        ((), {"network": "here"}, DIRECT),
        ((PORT,), {"network": "here"}, DIRECT),
        ((PORT,), {"network": "here", "loopback_ports": ()}, NEARBY),
    ):
        await job.listens(*ports, **fields)
        assert [port.mode for port in (await job.asks()).ports] == [mode], (ports, fields)
    await job.cluster.change_leader()
    assert [(port.attempt, port.mode) for port in (await job.asks()).ports] == [(1, UNKNOWN)]


@pytest.mark.parametrize(
    ("network", "reconnects", "state"),
    [("far", False, "pending"), ("far", True, "running"), ("here", False, "running")],
)
async def test_interrupted_forward_restarts_only_a_client_that_does_not_reconnect(job, network, reconnects, state):
    await job.start(reconnects=reconnects)
    await job.listens(PORT, network=network)
    await job.asks(is_interrupted=True)
    assert job.cluster.states(job.player, job.learner) == [state, "running"]


async def test_only_reports_after_a_failure_show_that_the_needed_component_was_up(job):
    await job.start()
    await job.listens(PORT)
    assert await job.down_after(job.asks(runs=False)) == "learner"
    assert await job.down_after(job.asks(runs=False), job.listens()) == "learner"
    assert await job.down_after(job.asks(runs=False), job.listens(PORT)) == ""
    assert await job.down_after(job.asks(runs=False, is_interrupted=True), job.listens(PORT)) == "learner"


async def test_failure_after_a_restart_of_the_needed_component_is_excused(job):
    await job.start(reconnects=True)
    await job.cluster.exit(job.learner, 1)
    await job.cluster.run_for(60, step=2)
    assert job.cluster.record(job.learner)["attempt"] == 2
    assert await job.down_after(job.asks(runs=False), job.listens(PORT)) == "learner"


async def test_node_may_connect_only_to_the_ports_that_its_attempts_need(job):
    await job.start()
    cases = [
        ("cpu", job.learner, PORT),
        ("cpu", job.learner, 22),
        ("gpu", job.learner, PORT),
        ("cpu", job.player, PORT),
    ]
    assert [await job.cluster.dispatcher.readiness.may_connect(*case) for case in cases] == [True, False, False, False]


async def test_node_cannot_report_on_the_attempt_of_another(job):
    await job.start()
    report = ComponentReport(job.learner, 1, "far", True, [PORT], [PORT])
    assert await job.cluster.dispatcher.readiness.exchange("cpu", [report]) == []
    assert await job.waits()


async def test_lost_player_is_given_up_after_one_lease_however_long_it_ran(job):
    await job.start()
    leases = job.cluster.dispatcher.leases
    for lease in leases.by_job.values():
        lease.renewed_at += 3_600_000
    assert leases.patience_ms(leases.by_job[job.player]) == leases.lease_ms
    assert leases.patience_ms(leases.by_job[job.learner]) > leases.lease_ms


@pytest.mark.parametrize(("runs", "states"), [(True, ["failed", "failed"]), (False, ["running", "pending"])])
async def test_server_that_fails_after_the_first_component_has_exited_does_not_fail_the_job(job, runs, states):
    """The first component may take minutes to store its files, and its node's capacity shows that only later."""
    cluster = job.cluster
    cluster.add_node("cpu")
    client, server = await cluster.post(component("client", needs=["server"]), component("server", max_attempts=1))
    await cluster.run_for(8)
    failing = asyncio.create_task(cluster.exit(server, 1))
    await report_until_done(job, [failing], {client: runs})
    assert cluster.states(client, server) == states
    await cluster.run_for(2)
    assert (cluster.record(client)["state"], cluster.record(client)["attempt"]) == (states[0], 1)


async def report_until_done(job, tasks, runs):
    """`runs` has what each copy's node reports."""
    while not all(task.done() for task in tasks):
        job.cluster.clock.advance(SETTLE_MS)
        for id in runs:
            if id in job.cluster.dispatcher.leases.by_job:
                await job.report(id, "here", runs=runs[id])
        await asyncio.wait(tasks, timeout=0.05)


@pytest.mark.parametrize(("last_runs", "state"), [(True, "failed"), (False, "running")])
async def test_failure_of_a_server_is_excused_once_all_first_copies_have_exited(job, last_runs, state):
    cluster = job.cluster
    cluster.add_node("cpu")
    clients, server = await cluster.post(component("clients", count=3), component("server", max_attempts=1))
    await cluster.run_for(8)
    await cluster.exit(f"{clients}.0", 0)
    failing = asyncio.create_task(cluster.exit(server, 1))
    await report_until_done(job, [failing], {f"{clients}.1": False, f"{clients}.2": last_runs})
    assert cluster.states(clients) == [state]


async def test_server_and_the_client_that_fails_with_it_do_not_excuse_each_other(job):
    cluster = job.cluster
    cluster.add_node("cpu")
    ids = await cluster.post(component("client", needs=["server"]), component("server", max_attempts=1))
    await cluster.run_for(8)
    failing = [asyncio.create_task(cluster.exit(id, 1)) for id in ids]
    await report_until_done(job, failing, dict.fromkeys(ids, False))
    assert cluster.states(*ids) == ["failed", "failed"]


async def interrupt_player(job):
    """The player is claimed again and waits, while the leader still has the learner's lease."""
    await job.start()
    await job.listens(PORT)
    job.cluster.power_off("gpu")
    await job.asks(is_interrupted=True)
    await job.cluster.run_for(6)
    assert (job.cluster.record(job.player)["attempt"], job.cluster.states(job.player)) == (2, ["claimed"])
    assert (await job.asks(runs=False)).waits


async def replace_learner(job):
    """Returns the player's attempt afterwards."""
    job.cluster.workers["gpu"].is_up = True
    await job.cluster.run_for(50, step=2)
    assert job.cluster.states(job.learner, job.player) == ["running", "running"]
    return job.cluster.record(job.player)["attempt"]


async def test_client_restarts_once_for_each_power_cut_of_its_server(job):
    await interrupt_player(job)
    assert await replace_learner(job) == 2
    await job.cluster.change_leader()
    await job.cluster.run_for(3)
    assert await job.down_after(job.asks(runs=False), job.listens(PORT)) == ""
    await job.asks()
    assert job.cluster.record(job.player)["attempt"] == 2
    job.cluster.power_off("gpu")
    assert await replace_learner(job) == 3


@pytest.mark.parametrize("doubt", ["was let start", "new leader"])
async def test_claimed_client_restarts_unless_the_journal_can_say_that_it_waited(job, doubt):
    await interrupt_player(job)
    if doubt == "was let start":
        await job.listens(PORT)
        assert not (await job.asks(runs=False)).waits
    else:
        await job.cluster.change_leader()
    assert await replace_learner(job) == 3
