"""A node runs every job that its machine allows. An external worker gets only those that it supports."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.findings.checks import PendingJobs
from coordination.jobs.features import BASIC, CURRENT, ENGINE, EXTERNAL, of_node
from coordination.leader.permissions.job_secrets import NoSecrets, Wanted
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.scheduling.fit import Offer
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import leading

ROOT = "a" * 64
DEFAULT_EXTERNAL = frozenset({*BASIC, EXTERNAL})
# Each job is under the name that a leader of 0.6.0 requires of its worker.
BASIC_JOBS: dict[str, dict[str, Any]] = {
    "files": {"working_dir": ROOT},
    "outputs": {"command": ["sh", "-c", 'date > "$P2P_OUTPUT_DIR/date"']},
    "checkpoint_files": {"command": ["sh", "-c", "ls ${P2P_CHECKPOINT_DIR}"]},
    "stdin": {"stdin": ""},
    "gpu_indexes": {"cuda_devices": "index"},
    "home_cwd": {"cwd": "~/project"},
    "job_commands": {"command": ["p2p-engine", "dask"]},
}
NODE_JOBS: dict[str, dict[str, Any]] = {
    "cache": {"cache": True},
    "metrics": {"metrics": "val=val loss ([0-9.]+)"},
    "home_program": {"command": ["~/venv/bin/python", "train.py"]},
    "secrets": {"secrets": ["HF_TOKEN"]},
    "trusted_only": {"trusted_only": True},
    "confine_any": {"confine": True},
    "snapshots": {"outputs": "out"},
    "links": {"working_dir": ROOT, "links": {"data": "/mnt/data"}},
    "stop_early": {"array": 1, "stop_early": "val"},
    "resume_with": {"resume_with": "--resume"},
    "routes": {"requires": {"routes": "require"}},
    "job_sources": {"from": "source"},
    "publish_outputs": {"publish": "models/best"},
    "publish_if": {"publish": "models/best", "publish_if": "has_outputs"},
    "late_inputs": {"inputs": ["models/best@latest"], "publish": "models/best"},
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
PLAIN_JOBS: dict[str, dict[str, Any]] = {
    "grids": {"command": ["echo", "{n}"], "grid": {"n": [1]}},
    "not_nodes": {"requires": {"not_nodes": ["elsewhere"]}},
    "gang_key": {"env": {"A": "b"}, "cwd": "/srv", "folder": False, "signal": "group", "name": "plain"},
}
EXAMPLES = BASIC_JOBS | NODE_JOBS | PLAIN_JOBS


class AcceptsAnySecret(NoSecrets):
    async def check(self, wanted: Wanted) -> None:
        pass


class Leader(LeaderWithWorkers):
    async def post(self, *jobs: dict[str, Any]) -> list[str]:
        bodies = [{"command": ["true"], **job} for job in jobs]
        return list((await self.dispatcher.submitter.submit(bodies, batch=True, key="", digest=""))["ids"])

    async def claim(self, worker: str, has: frozenset[str] = CURRENT) -> list[str]:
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


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        made.dispatcher.secrets = AcceptsAnySecret
        yield made


async def submitted(leader: Leader, name: str) -> str:
    """Submits an example, and returns the id of its job or of its only member."""
    await leader.add_source()
    (job,) = await leader.post(EXAMPLES[name])
    await leader.dispatcher.waiting.wake_due()
    return job + ".1" * bool({"array", "grid"} & EXAMPLES[name].keys())


@pytest.mark.parametrize("name", PLAIN_JOBS)
async def test_external_worker_without_features_gets_a_plain_job(leader: Leader, name: str) -> None:
    job = await submitted(leader, name)
    assert await leader.claim("script", frozenset({EXTERNAL})) == [job]


@pytest.mark.parametrize("name", BASIC)
async def test_external_worker_gets_a_job_only_if_it_lists_its_feature(leader: Leader, name: str) -> None:
    job = await submitted(leader, name)
    assert await leader.claim("script", DEFAULT_EXTERNAL - {name}) == []
    assert f"needs support for {BASIC[name]}; not offered by the external worker script" in leader.why(job)
    assert await leader.claim("script", frozenset({EXTERNAL, name})) == [job]
    assert leader.record(job)["attempt"] == 1


@pytest.mark.parametrize("name", NODE_JOBS)
async def test_job_with_another_field_waits_for_a_node(leader: Leader, name: str) -> None:
    job = await submitted(leader, name)
    (plain,) = await leader.post({})
    assert await leader.claim("script", DEFAULT_EXTERNAL) == [plain]
    assert await leader.claim("script", DEFAULT_EXTERNAL) == []
    assert "needs a node; the external worker script cannot run it" in leader.why(job)
    assert await leader.claim("n1", CURRENT | {ENGINE}) == [job]
    assert (leader.record(job)["attempt"], leader.record(job)["requires"]) == (1, EXAMPLES[name].get("requires", {}))


async def test_job_with_an_image_waits_for_an_engine(leader: Leader) -> None:
    job = await submitted(leader, "images")
    assert await leader.claim("n1") == []
    assert "needs a container engine" in leader.why(job)


async def test_jobs_that_differ_only_in_their_command_have_their_own_features(leader: Leader) -> None:
    first, _, third = await leader.post({}, EXAMPLES["outputs"], {})
    assert await leader.claim("script", frozenset({EXTERNAL})) == [first, third]


async def test_job_whose_lane_lacks_its_feature_is_not_sent_to_an_external_worker(leader: Leader) -> None:
    leader.submit("a", spec=json.dumps({"command": ["true"], "output_paths": ["out"]}).encode())
    for _ in range(3):
        assert await leader.claim("script", DEFAULT_EXTERNAL) == []
        await leader.turn()
    record = leader.record("a")
    assert (record["state"], record["attempt"], record["failed_attempts"]) == ("pending", 1, 0)
    assert "the external worker script cannot run it" in leader.why("a")
    assert await leader.claim("n1") == ["a"]


async def test_only_the_unsupported_jobs_of_a_claim_are_held_back(leader: Leader) -> None:
    for id, fields in {"a": {}, "b": {"stdin": "x"}, "c": {"stdin": "x"}, "d": {}}.items():
        leader.submit(id, spec=json.dumps({"command": ["true"], **fields}).encode())
    assert await leader.claim("script", frozenset({EXTERNAL})) == ["a", "d"]


def test_node_advertises_every_name_that_a_leader_of_0_6_0_requires() -> None:
    assert EXAMPLES.keys() <= of_node(has_current_runner=False)


@pytest.mark.parametrize("name", EXAMPLES)
async def test_lane_lists_only_what_nodes_of_0_6_0_have_and_keeps_the_traits(leader: Leader, name: str) -> None:
    job = await submitted(leader, name)
    listed = set(json.loads(leader.reader.stored.find(job).job.requires).get("features", ()))
    assert listed <= {*EXAMPLES, "container_engine", "trusted"}
    assert name in listed or name not in ("publish_outputs", "interactive", "services", "slurm")
