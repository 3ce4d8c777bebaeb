"""A job is placed only on a worker that has the features it needs, and waits with a reason otherwise."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.alert_catalogue import as_alerts
from coordination.errors import OutcomeUnknown, Refused
from coordination.findings.checks import PendingJobs
from coordination.jobs import features
from coordination.jobs.declaration import Feature, declarations
from coordination.jobs.features import FEATURES, FIRST_RELEASE, SECOND_RELEASE
from coordination.jobs.job import JobSpec
from coordination.jobs.requirements import Requires
from coordination.leader.job_secrets import NoSecrets, Wanted
from coordination.leader.monitoring.work_alerts import work_alerts
from coordination.leader.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.scheduling.fit import Offer
from p2p.worker.agent.dispatcher_client import capacity_message, capacity_of
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import leading

ROOT = "a" * 64
EXAMPLES: dict[str, dict[str, Any]] = {  # a job that needs each feature
    "files": {"working_dir": ROOT},
    "outputs": {"command": ["sh", "-c", 'date > "$P2P_OUTPUT_DIR/date"']},
    "checkpoint_files": {"command": ["sh", "-c", "ls ${P2P_CHECKPOINT_DIR}"]},
    "stdin": {"stdin": ""},
    "cache": {"cache": True},
    "metrics": {"metrics": "val=val loss ([0-9.]+)"},
    "grids": {"command": ["echo", "{n}"], "grid": {"n": [1]}},
    "gpu_indexes": {"cuda_devices": "index"},
    "home_cwd": {"cwd": "~/project"},
    "job_commands": {"command": ["p2p-engine", "dask"]},
    "home_program": {"command": ["~/venv/bin/python", "train.py"]},
    "secrets": {"secrets": ["HF_TOKEN"]},
    "trusted_only": {"trusted_only": True},
    "confine_any": {"confine": True},
    "snapshots": {"outputs": "out"},
    "links": {"working_dir": ROOT, "links": {"data": "/mnt/data"}},
    "stop_early": {"array": 1, "stop_early": "val"},
    "resume_with": {"resume_with": "--resume"},
    "not_nodes": {"requires": {"not_nodes": ["elsewhere"]}},
    "routes": {"requires": {"routes": "require"}},
    "job_sources": {"from": "source"},
    "publish_outputs": {"publish": "models/best"},
    "publish_if": {"publish": "models/best", "publish_if": "has_outputs"},
    "late_inputs": {"inputs": ["models/best@latest"]},
    "hang_restarts": {"on_hang": "restart"},
    "own_restores": {"restore": "own"},
    "notify": {"notify": ["end"]},
    "images": {"image": "python:3.12"},
    "image_modes": {"image": "python:3.12", "image_mode": "docker"},
    "environments": {"working_dir": ROOT, "environment": "uv.lock", "setup": "make", "setup_depends": ["Makefile"]},
    "lock_files": {"working_dir": ROOT, "environment": "poetry.lock"},
    "services": {"service": True, "name": "web"},
    "shared_services": {"service": True, "name": "web", "port": 80, "share": ["members"]},
    "components": {"component": {"name": "learner"}},
    "interactive": {"interactive": True},
    "slurm": {"slurm": {"script": "#!/bin/sh\n"}},
}
WITHOUT_FEATURE = {
    "command",  # its features depend on the text
    "not_sent", "folder", "signal", "user", "lost_after_seconds",  # an older worker runs the job correctly without them
    "piped_logs",  # an older worker gives it files, and `p2pctl run` reports a truncated one
    "long_logs",  # an older worker keeps less, and `p2pctl run` reports what is missing
    "project",  # an older worker reports no project tree, which `p2pctl run` mentions
    "restart_crashes",  # only the leader reads it
    "git", "rerun_of",  # these only describe the job
    # Every release knows these.
    "kind", "params", "requires", "priority", "group", "timeout_seconds", "max_attempts", "retry_backoff_seconds",
    "depends_on", "unique_key", "not_before", "nodes", "env", "grace_seconds", "fence", "preemptible",
    "no_retry_exit_codes", "array", "name",
    "requires.gpus", "requires.gpu_memory_mb", "requires.gpu_model", "requires.gpu_share", "requires.cpus",
    "requires.min_compute_capability", "requires.memory_mb", "requires.disk_mb", "requires.labels", "requires.node",
    "requires.not_labels", "requires.anti_affinity",
}  # fmt: skip


class AcceptsAnySecret(NoSecrets):
    async def check(self, wanted: Wanted) -> None:
        pass


class Leader(LeaderWithWorkers):
    async def post(self, *jobs: dict[str, Any]) -> list[str]:
        bodies = [{"command": ["true"], **job} for job in jobs]
        return list((await self.dispatcher.submitter.submit(bodies, batch=True, key="", digest=""))["ids"])

    async def claim(self, worker: str, has: frozenset[str]) -> list[str]:
        offer = Offer(node=worker, cpus=8, features=has)
        self.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))
        jobs, _ = await self.dispatcher.placement.claim(worker, wait_seconds=0)
        if not jobs and self.dispatcher.rounds.components.lanes:  # they are placed after a review
            self.clock.advance(1_000)
            await self.dispatcher.waiting.wake_due()
            jobs, _ = await self.dispatcher.placement.claim(worker, wait_seconds=0)
        return [job["id"] for job in jobs]

    def record(self, job: str) -> dict[str, Any]:
        record = self.reader.job(job)
        assert record is not None
        return record

    def why(self, job: str) -> str:
        return self.dispatcher.waiting.diagnose(self.record(job)).says

    def waiting(self, job: str) -> PendingJobs:
        return PendingJobs(job, 1, self.dispatcher.waiting.diagnose(self.record(job)))

    async def add_source(self) -> None:
        """Adds the completed job `source`, which has outputs."""
        self.give("source", "n0")
        outputs = Outputs(ROOT, 1, 1).packed()
        await self.dispatcher.results.finish(
            (c.AttemptDone("source", 1, "n0", True, None, None, 0, True, 1, "exit", outputs=outputs),)
        )

    def has_an_old_voter(self) -> None:
        self.dispatcher.level, self.dispatcher.voters_below = lambda: 1, lambda level: ["n2"]


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        made.dispatcher.secrets = AcceptsAnySecret
        yield made


def test_every_field_has_a_feature_or_works_on_every_release() -> None:
    """If this fails, decide what a node must support for the new field: see docs/internals/queue.md."""
    declared = declarations(JobSpec) | {f"requires.{name}": field for name, field in declarations(Requires).items()}
    assert {name for name, field in declared.items() if field.feature is None} == WITHOUT_FEATURE


def test_every_feature_has_an_example_and_a_level_that_separates_the_releases() -> None:
    assert EXAMPLES.keys() == FEATURES.keys()
    assert all(feature.level <= c.LEVEL for feature in FEATURES.values())
    assert features.beyond(c.FILES, FEATURES) == sorted(FEATURES.keys() - SECOND_RELEASE)


def test_a_feature_that_needs_the_runner_is_advertised_only_if_the_runner_has_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(FEATURES, "nice", Feature("nice", "niceness", c.LEVEL, runner_field="nice"))
    assert features.of_node({"argv", "nice"}) - features.of_node({"argv"}) == {"nice"}


async def test_the_members_of_a_grid_run_on_every_release(leader: Leader) -> None:
    (array,) = await leader.post(EXAMPLES["grids"])
    assert await leader.claim("old", FIRST_RELEASE) == [f"{array}.1"]


@pytest.mark.parametrize("name", [name for name in EXAMPLES if name != "grids"])
async def test_a_job_waits_for_a_worker_with_its_feature(leader: Leader, name: str) -> None:
    await leader.add_source()
    job, plain = await leader.post(EXAMPLES[name], {})
    await leader.dispatcher.waiting.wake_due()
    job += ".1" * ("array" in EXAMPLES[name])
    others = frozenset(FEATURES) - {name}
    if FEATURES[name].runner_field:  # only a build without the later features needs an upgrade for this one
        others -= {*features.beyond(FEATURES[name].level - 1, FEATURES)}
    assert await leader.claim("n1", others) == [plain]
    assert await leader.claim("n2", others) == []
    assert f"needs support for {FEATURES[name].description}; waits for an upgrade of n1, n2" in leader.why(job)
    assert await leader.claim("n1", frozenset([*FEATURES, features.ENGINE])) == [job]
    assert (leader.record(job)["attempt"], leader.record(job)["requires"]) == (1, EXAMPLES[name].get("requires", {}))


@pytest.mark.parametrize("name", ["secrets", "images", "interactive"])
async def test_an_upgraded_node_with_an_old_runner_is_not_reported_as_needing_an_upgrade(
    leader: Leader, name: str
) -> None:
    (job,) = await leader.post(EXAMPLES[name])
    assert await leader.claim("busy", features.of_node(()) | {features.ENGINE}) == []
    assert await leader.claim("old", SECOND_RELEASE) == []
    assert await leader.claim("script", frozenset(FEATURES) - {name} | {features.EXTERNAL}) == []
    why = leader.why(job)
    assert "waits for the old runner on busy to be replaced" in why
    assert "waits for an upgrade of old (" in why and "not offered by the external worker script (" in why
    assert as_alerts(work_alerts([leader.waiting(job)], [], workers=3)) == {}, "it fits once the node is idle"


async def test_jobs_that_differ_only_in_their_command_have_their_own_features(leader: Leader) -> None:
    first, _, third = await leader.post({}, EXAMPLES["outputs"], {})
    assert await leader.claim("old", FIRST_RELEASE) == [first, third]


async def test_a_gang_waits_until_enough_workers_have_its_feature(leader: Leader) -> None:
    (gang,) = await leader.post({"nodes": 2, "stdin": "x"})
    assert await asyncio.gather(leader.claim("old", FIRST_RELEASE), leader.claim("new", SECOND_RELEASE)) == [[], []]
    assert "waits for an upgrade of old" in leader.why(gang)
    (alert,) = as_alerts(work_alerts([leader.waiting(gang)], [], workers=2)).values()
    assert alert.endswith(
        "waits for an upgrade of old (fails on 1 of 2 nodes). Finish the upgrade: p2pctl fleet upgrade"
    )


async def test_a_job_from_an_older_leader_is_not_sent_to_a_worker_that_lacks_its_feature(leader: Leader) -> None:
    leader.submit("a", spec=json.dumps({"command": ["true"], "working_dir": ROOT}).encode())
    for _ in range(3):
        assert await leader.claim("old", FIRST_RELEASE) == []
        await leader.turn()
    record = leader.record("a")
    assert (record["state"], record["attempt"], record["failed_attempts"]) == ("pending", 1, 0)
    assert "waits for an upgrade of old" in leader.why("a")
    assert await leader.claim("new", SECOND_RELEASE) == ["a"]


async def test_only_the_unsupported_jobs_of_a_claim_are_held_back(leader: Leader) -> None:
    for id, fields in {"a": {}, "b": {"stdin": "x"}, "c": {"stdin": "x"}, "d": {}}.items():
        leader.submit(id, spec=json.dumps({"command": ["true"], **fields}).encode())
    assert await leader.claim("old", FIRST_RELEASE) == ["a", "d"]


@pytest.mark.parametrize("name", EXAMPLES)
async def test_a_field_that_an_older_leader_would_drop_is_rejected_while_it_votes(leader: Leader, name: str) -> None:
    await leader.add_source()
    leader.has_an_old_voter()
    if not FEATURES[name].all_voters:
        assert await leader.post(EXAMPLES[name])
        return
    with pytest.raises(Refused, match="still on an older release: n2") as refused:
        await leader.post(EXAMPLES[name])
    assert refused.value.status == 409


async def test_a_result_with_outputs_is_not_recorded_without_them(leader: Leader) -> None:
    leader.has_an_old_voter()
    jobs = await leader.post({}, {})
    await leader.claim("w", SECOND_RELEASE)
    with_files, without = (c.AttemptDone(job, 1, "w", True, None, None, 0, True, 0, "exit") for job in jobs)
    results = (with_files._replace(outputs=Outputs(ROOT, 5, 1).packed()), without)
    with pytest.raises(OutcomeUnknown):
        await leader.dispatcher.results.finish(results)
    assert [leader.record(job)["state"] for job in jobs] == ["claimed", "completed"]
    assert b"upgrade of n2" in (leader.dispatcher.leases.by_job[jobs[0]].progress or b"")
    leader.dispatcher.level = lambda: c.LEVEL
    await leader.dispatcher.results.finish(results)
    assert [left["root"] for left in leader.record(jobs[0])["outputs"]] == [ROOT]


async def test_a_job_that_completes_on_a_worker_without_outputs_gets_a_warning(leader: Leader) -> None:
    (job,) = await leader.post({})
    await leader.claim("old", FIRST_RELEASE)
    await leader.dispatcher.results.finish((c.AttemptDone(job, 1, "old", True, None, None, 0, True, 0, "exit"),))
    assert leader.record(job)["state"] == "completed"
    assert "old runs an older release, which sets no $P2P_OUTPUT_DIR" in leader.record(job)["error"]


def test_features_of_released_workers_are_inferred_from_their_claims() -> None:
    offer = Offer(node="w", features=frozenset({"stdin", "of_a_later_build"}))
    message = capacity_message(WorkerCapacity(offer, offer, 1))
    assert "features" not in message["room"][0], "released leaders reject unknown fields there"
    assert capacity_of(message).free.features == offer.features
    assert capacity_of({"room": message["room"], "alone": [], "ports": []}).free.features == SECOND_RELEASE
    assert capacity_of({"room": message["room"]}).free.features == FIRST_RELEASE
