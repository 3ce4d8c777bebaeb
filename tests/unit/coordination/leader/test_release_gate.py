"""What a release adds starts when all voters run it. From then on, nodes of the previous one get no new jobs."""

import asyncio
import json

import pytest

from coordination.alert_catalogue import as_alerts
from coordination.errors import Refused
from coordination.jobs import fields
from coordination.jobs.declaration import declarations
from coordination.jobs.features import CURRENT, CURRENT_NODE, CURRENT_RUNNER, EXTERNAL, of_node
from coordination.jobs.kinds import Kinds
from coordination.jobs.requirements import Requires
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.definitions import checks
from coordination.leader.monitoring.work_alerts import work_alerts
from coordination.leader.term.leases import ActivityReport
from coordination.leader.term.rounds import WorkerCapacity
from coordination.leader.voters import UPGRADED, Voters
from coordination.scheduling.fit import Offer
from tests.unit.coordination.jobs.test_features import Leader
from tests.unit.coordination.leader.test_new_leader import LEASE, leading

MIXED, UNKNOWN = Voters(False, ("n2", "n3")), Voters(False)
OLD_NODE, OLD_RUNNER = CURRENT - {CURRENT_NODE, CURRENT_RUNNER}, of_node(has_current_runner=False)
MESSAGE = "the field `{}` can be used once every voter is upgraded; upgrade these from 0.6.0: n2, n3"
FIELDS_OF_PREVIOUS_RELEASE = """
kind command params requires priority group timeout_seconds max_attempts restart_crashes long_logs piped_logs
retry_backoff_seconds depends_on unique_key cache not_before nodes env secrets trusted_only confine cwd grace_seconds
lost_after_seconds fence on_hang signal cuda_devices working_dir image image_mode environment setup setup_depends
links not_sent project git rerun_of inputs from publish publish_if outputs resume_with restore metrics stdin slurm
folder preemptible no_retry_exit_codes array grid samples seed at_once notify name user stop_early service port
ready_path share component interactive idle_seconds requires.gpus requires.gpu_memory_mb requires.gpu_model
requires.gpu_share requires.min_compute_capability requires.cpus requires.memory_mb requires.disk_mb requires.labels
requires.node requires.not_labels requires.not_nodes requires.anti_affinity requires.routes
"""
outdated = pytest.mark.parametrize("features", [OLD_NODE, OLD_RUNNER], ids=["node", "runner"])


@pytest.fixture
async def leader(tmp_path, monkeypatch):
    monkeypatch.setattr(fields, "NEW", frozenset({"stdin", "requires.disk_mb"}))
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        set_voters(made, MIXED)
        yield made


def set_voters(leader, voters):
    leader.dispatcher.voters = lambda: voters


def beat(leader, job):
    activity = ActivityReport(job, 1, cpu_seconds=1.0, output_bytes=1, busy=True, progress=None)
    return leader.dispatcher.heartbeats.receive("old", [Beat(activity, leader.clock.now)], first=False, whole=True)


def test_every_field_is_known_to_the_previous_release_or_declared_as_new():
    """If this fails, see "A new field of a job" in docs/internals/queue.md."""
    declared = {*fields.DECLARED, *(f"requires.{name}" for name in declarations(Requires))}
    assert declared - set(FIELDS_OF_PREVIOUS_RELEASE.split()) == fields.NEW


@pytest.mark.parametrize(
    ("job", "field"),
    [({"stdin": "x"}, "stdin"), ({"stdin": None}, "stdin"), ({"requires": {"disk_mb": 1}}, "requires.disk_mb")],
)
async def test_new_field_is_rejected_until_every_voter_is_upgraded(leader, job, field):
    assert await leader.post({})
    with pytest.raises(Refused) as refused:
        await leader.post({}, job)
    assert (refused.value.status, refused.value.detail) == (409, MESSAGE.format(field))
    set_voters(leader, UNKNOWN)
    with pytest.raises(Refused) as refused:
        await leader.post(job)
    assert refused.value.status == 503 and leader.state.pending_total == 1
    set_voters(leader, UPGRADED)
    assert await leader.post(job)
    set_voters(leader, MIXED)
    with pytest.raises(Refused):
        await leader.post(job)  # it could be copied from the previous request


@pytest.mark.parametrize(
    "text",
    [
        "kinds: {a: {command: [a], stdin: x}}",
        "kinds: {a: {command: [a], requires: {disk_mb: 1}}}",
        "kinds: {}\nschedules: {s: {cron: '@daily', job: {command: [a], stdin: x}}}",
    ],
)
async def test_definition_with_a_new_field_is_rejected(leader, text):
    with pytest.raises(Refused, match="once every voter is upgraded"):
        checks.check(Kinds.parse(text), 0, MIXED)
    checks.check(Kinds.parse(text), 0, UPGRADED)


async def test_schedule_with_a_new_field_is_stored_only_after_the_upgrade(leader):
    scheduler, body = Scheduler(leader.dispatcher), {"cron": "@daily", "job": {"command": ["a"], "stdin": "x"}}
    with pytest.raises(Refused, match="once every voter is upgraded"):
        await scheduler.put("paused", {**body, "enabled": False})
    leader.dispatcher.definitions.use_file(Kinds.parse(json.dumps({"kinds": {}, "schedules": {"s": body}})))
    await scheduler.follow_definition()
    assert not await scheduler.rows() and MESSAGE.format("stdin") in scheduler.problems[0]
    set_voters(leader, UPGRADED)
    await scheduler.follow_definition()
    assert [row["name"] for row in await scheduler.rows()] == ["s"] and not scheduler.problems


@outdated
async def test_outdated_worker_gets_jobs_only_until_the_voters_are_upgraded(leader, features):
    (first,) = await leader.post({})
    assert await leader.claim("old", features) == [first]
    set_voters(leader, UPGRADED)
    (second,) = await leader.post({})
    assert await leader.claim("old", features) == []
    assert await beat(leader, first) == ([], [])
    assert await leader.claim("old", CURRENT) == [second]


async def test_claim_that_was_parked_before_the_upgrade_gets_no_job_with_a_new_field(leader):
    offer, placement = Offer(node="old", cpus=8, features=OLD_NODE), leader.dispatcher.placement
    placement.update_capacity(WorkerCapacity(offer, offer, 8))
    claim = asyncio.ensure_future(placement.claim("old", wait_seconds=60))
    while not leader.dispatcher.rounds.parked("old") or leader.dispatcher.rounds._rounds_task:
        await asyncio.sleep(0)
    set_voters(leader, UPGRADED)
    (job,) = await leader.post({"stdin": "x"})
    assert await leader.claim("new") == [job]
    claim.cancel()


@outdated
async def test_outdated_worker_is_no_member_of_a_gang_and_is_not_reserved(leader, features):
    set_voters(leader, UPGRADED)
    await leader.post({"nodes": 2})
    assert await asyncio.gather(leader.claim("old", features), leader.claim("new")) == [[], []]
    (small,) = await leader.post({})
    assert await leader.claim("new") == [small] and not leader.dispatcher.rounds.planner.reservations


@pytest.mark.parametrize(("voters", "preempts"), [(MIXED, True), (UPGRADED, False)])
async def test_nothing_is_preempted_on_a_worker_that_gets_no_new_job(leader, voters, preempts):
    await leader.post({"priority": 0, "requires": {"cpus": 8}})
    assert await leader.claim("old", OLD_NODE)
    set_voters(leader, voters)
    await leader.post({"priority": 100})
    for _ in range(3):
        await leader.turn(6_000)
        await leader.claim("old", OLD_NODE)
    assert bool(leader.dispatcher.leases.orders("old")) == preempts


async def test_outdated_worker_resumes_its_attempt_after_an_outage(leader):
    (job,) = await leader.post({})
    await leader.claim("old", OLD_NODE)
    await beat(leader, job)
    set_voters(leader, UPGRADED)
    leader.clock.advance(2 * LEASE)
    await leader.dispatcher.attempts.expire(leader.dispatcher.leases.lapsed(leader.clock.mono))
    assert leader.record(job)["state"] != "running"
    assert await beat(leader, job) == ([], [])
    assert (leader.record(job)["state"], leader.record(job)["attempt"]) == ("running", 1)


async def test_external_worker_is_not_affected(leader):
    set_voters(leader, UPGRADED)
    (job,) = await leader.post({})
    assert await leader.claim("script", frozenset({EXTERNAL})) == [job]


async def test_job_that_waits_for_an_outdated_node_names_it_and_raises_an_alert(leader):
    set_voters(leader, UPGRADED)
    job, too_large = await leader.post({}, {"requires": {"cpus": 99}})
    await leader.claim("old", OLD_NODE)
    (alert,) = as_alerts(work_alerts([leader.waiting(job)], [], workers=1)).values()
    assert alert.endswith("those of 0.6.0 get no new jobs; upgrade old. Finish the upgrade: p2pctl fleet upgrade")
    assert "upgrade" not in leader.why(too_large)


async def test_job_that_waits_for_an_outdated_runner_names_its_node_and_the_step(leader):
    set_voters(leader, UPGRADED)
    (job,) = await leader.post({})
    await leader.claim("old", OLD_RUNNER)
    assert "until the runner on old has no job" in leader.why(job) and "drain NODE --deadline 0" in leader.why(job)
    assert not work_alerts([leader.waiting(job)], [], workers=1), "it fits once the node is idle"


@outdated
async def test_job_with_components_names_the_outdated_node(leader, features):
    set_voters(leader, UPGRADED)
    job, _ = await leader.post({"component": {"name": "a"}}, {"component": {"name": "b", "of": "#0"}})
    assert await leader.claim("old", features) == []
    assert "get no new jobs" in leader.why(job)


@outdated
async def test_job_that_waits_for_a_busy_node_also_names_the_outdated_one(leader, features):
    set_voters(leader, UPGRADED)
    _, job = await leader.post(*[{"requires": {"cpus": 8}}] * 2)
    for _ in range(2):
        await leader.claim("new")
    await leader.claim("old", features)
    assert leader.why(job).startswith("waits for resources: needs an upgraded") and " old " in leader.why(job)
