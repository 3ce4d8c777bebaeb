"""Runs a plan's programs as components on real nodes, and injects its faults."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import yaml

from tests.cluster.features.shared_folder.project import Project
from tests.support.cli import DONE, p2pctl
from tests.support.nodes import ClusterProcesses, destroy

LEADER = "n1"  # the only voter, which runs no jobs
LEARNER_NODES = ["n2", "n3"]
PLAYER_NODES = ["n4", "n5"]
SETTINGS = {"cluster": {"voter_target": 1}, "queue": {"lease_seconds": 5, "heartbeat_seconds": 0.5}}
Record = dict[str, Any]


@contextmanager
def running_on_fleet(folder: Path, project: Project) -> Iterator[FleetJob]:
    resources = folder / "resources.yaml"
    resources.write_text(yaml.safe_dump({"cpus": 16, "memory_mb": 16_000, "gpus": []}))
    node_flags = {name: ["--no-voter", "--resources", str(resources)] for name in LEARNER_NODES + PLAYER_NODES}
    node_flags[LEADER] = ["--no-worker"]
    with ClusterProcesses(
        folder, len(node_flags), flags=["--no-populate"], settings=SETTINGS, each=node_flags
    ) as cluster:
        job = FleetJob(cluster.start(), project)
        try:
            yield job
        except AssertionError as error:
            error.add_note(job.describe())
            raise


def job_file(project: Project) -> Record:
    learner = {"command": f"{sys.executable} -SB learn.py", "follow": {"games": "players"}, "not-node": PLAYER_NODES}
    players = {
        "command": f"{sys.executable} -SB play.py {{array_index}}",
        "count": len(project.plan.players),
        "follow": {"models": "learner"},
        "not-node": LEARNER_NODES,
    }
    if project.plan.needs_learner:
        learner["ports"] = [project.port]
        players["needs"] = ["learner"]
    if project.plan.declares_outputs:
        learner["outputs"] = ["state"]
        players["outputs"] = ["actors"]
    return {"max_attempts": 20, "retry_backoff_seconds": 0, "components": {"learner": learner, "players": players}}


class FleetJob:
    """Each of `plans.FAULTS` is a method, which returns when the job can run again."""

    def __init__(self, cluster: ClusterProcesses, project: Project) -> None:
        self._cluster = cluster
        self._project = project
        self._leader = cluster[LEADER]
        self._random = Random(project.plan.seed)
        (project.folder / "p2p.yaml").write_text(yaml.safe_dump(job_file(project), sort_keys=False))
        words = ["submit", "--file", "p2p.yaml"] if project.plan.declares_outputs else ["run", "--detach"]
        self._submit(*words)

    def _submit(self, *words: str) -> None:
        self._learner = self._p2pctl(*words).split()[0]
        array = self._leader.job(self._learner)["component"]["ids"]["players"]
        self._players = [f"{array}.{index}" for index in range(len(self._project.plan.players))]

    def lose_learner(self) -> None:
        self._lose(self._learner)

    def lose_player(self) -> None:
        self._lose(self._random.choice(self._players))

    def lose_both(self) -> None:
        """The nodes return immediately, because their stores may have both copies of a snapshot."""
        self._lose(self._learner, self._random.choice(self._players))
        self.revive()

    def lose_in_turn(self) -> None:
        """Each loss follows the previous recovery immediately, while the players still repeat delivered games."""
        player = self._random.choice(self._players)
        for job in (player, self._learner, self._random.choice([player, self._learner])):
            self.revive()
            attempt = self._leader.wait_for(job, "running")["attempt"]
            self._lose(job)
            self._wait_for_attempt(job, attempt + 1)

    def continue_run(self) -> None:
        """The learner finishes while the players still play, so that some games have not been delivered."""
        self._project.stop_learner()
        self._p2pctl("run", "--attach", self._learner)
        for name in ("finish", "result"):
            self._project.forget(name)
        self._submit("run", "--detach")

    def restart_nodes(self) -> None:
        for node in self._cluster.all:
            node.kill()
        self.revive()

    def retry(self) -> None:
        self._p2pctl("cancel", self._learner)
        for job in [self._learner, *self._players]:
            self._leader.wait_for(job, "cancelled")
        self._p2pctl("retry", self._learner)

    def revive(self) -> None:
        if stopped := [node.node_id for node in self._cluster.all if not node.running]:
            self._cluster.start(*stopped)

    def wait_for_snapshot(self) -> None:
        """Waits until a snapshot has the games that the learner has used so far."""
        now = time.time()

        def is_recorded() -> bool:
            snapshot = self._leader.job(self._learner)["snapshot"]
            return snapshot is not None and snapshot["at"] > now

        self._project.wait("a snapshot of the learner", is_recorded)

    def has_lost_a_player(self) -> bool:
        """A lease may also expire without a fault, on an overloaded machine."""
        records = map(self._leader.job, self._players)
        return any(record["attempt"] > 1 or record["state"] != "running" for record in records)

    def final_state(self) -> str:
        return self._leader.wait_for(self._learner, "completed", "failed")["state"]

    def describe(self) -> str:
        parts = [self._p2pctl("why", self._learner)]
        for job in [self._learner, *self._players]:
            record = self._leader.job(job)
            parts.append(str({key: record.get(key) for key in ("id", "state", "attempt", "worker", "warnings")}))
            parts.append(p2pctl("logs", job, via=self._leader).out.strip())
        return "\n".join(parts)

    def _wait_for_attempt(self, job: str, attempt: int) -> None:
        self._project.wait(f"attempt {attempt} of {job}", lambda: self._leader.job(job)["attempt"] >= attempt)
        self._leader.wait_for(job, "running")

    def _lose(self, *jobs: str) -> None:
        """Kills the jobs' nodes with their runners and processes, and deletes the folders of all their attempts."""
        nodes = [self._cluster[self._leader.wait_for(job, "running")["worker"]] for job in jobs]
        destroy(nodes)
        for node in nodes:
            for attempt in (node.data / "jobs").glob("*/"):
                shutil.rmtree(attempt)

    def _p2pctl(self, *words: str) -> str:
        said = p2pctl(*words, via=self._leader, cwd=self._project.folder)
        assert said.code == DONE, said.err
        return said.out
