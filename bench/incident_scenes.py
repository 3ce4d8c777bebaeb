"""Ten incidents, staged on real local nodes.

A scene is a generator that causes the incident and yields the node to query. It resumes just before the suggested
command is run, and performs any manual step that must come first, such as installing a missing package. `SCENES` maps
names to scenes, each with the patterns that a line must match to identify the cause.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms.mounts import mounted
from tests.support.repository import ROOT

MODULE = "tokenizer_of_ours"
CLOCK = """\
import os, time
_ns, _file = time.time_ns, os.environ["STAGED_CLOCK"]
def _ahead():
    try:
        with open(_file) as file:
            return int(float(file.read() or 0) * 1e9)
    except OSError:
        return 0
time.time_ns = lambda: _ns() + _ahead()
time.time = lambda: time.time_ns() / 1e9
"""


class Scene(NamedTuple):
    """An incident. A line identifies it if it matches all patterns in `cause`."""

    name: str
    cause: tuple[str, ...]
    play: Callable[[Stage], Iterator[NodeProcess]]


SCENES: dict[str, Scene] = {}


def scene(name: str, *cause: str) -> Callable[[Callable[[Stage], Iterator[NodeProcess]]], None]:
    def register(play: Callable[[Stage], Iterator[NodeProcess]]) -> None:
        SCENES[name] = Scene(name, cause, play)

    return register


class Stage(contextlib.ExitStack):
    """An incident's directory and nodes. `told` is the file that the notification command writes."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder, self.told = folder, folder / "told.jsonl"

    def settings(self, more: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
        """Settings whose thresholds are seconds instead of minutes."""
        quick: dict[str, dict[str, Any]] = {
            "cluster": {"young_steady_seconds": 0.3, "steady_seconds": 0.3, "preempt": False},
            "queue": {"lease_seconds": 5, "heartbeat_seconds": 0.5},
            "health": {"interval_seconds": 0.3},
            "alerts": {
                "command": ["sh", "-c", f"cat >> '{self.told}'"],
                "calm_seconds": 0,
                "no_leader_seconds": 2,
                "min_severity": "info",
            },
        }
        return {name: quick.get(name, {}) | dict(more.get(name, {})) for name in {*quick, *more}}

    def nodes(
        self, count: int = 3, *, offer: Mapping[str, Any] | None = None, started: bool = True, **settings: Any
    ) -> ClusterProcesses:
        """A cluster whose nodes run jobs, each with the resources in `offer`."""
        resources = self.folder / "resources.yaml"
        resources.write_text(yaml.safe_dump({"cpus": 4, "memory_mb": 16_000, "gpus": []} | dict(offer or {})))
        flags = ["--no-populate", "--resources", str(resources)]
        cluster = ClusterProcesses(self.folder, count, flags=flags, settings=self.settings(settings))
        self.callback(cluster.destroy)
        self.callback(self._end_restarted)
        return cluster.start(voters=min(count, 3)) if started else cluster

    def _end_restarted(self) -> None:
        """Gracefully stops the nodes that a pasted command started, so that they are not respawned."""
        for lock in self.folder.rglob("node.lock"):
            pid = int(lock.read_text() or 0)
            if _belongs_to(pid, self.folder):
                os.kill(pid, signal.SIGCONT)
                os.kill(pid, signal.SIGTERM)
                wait_until(lambda pid=pid: not _belongs_to(pid, self.folder))  # type: ignore[misc]


def _belongs_to(pid: int, folder: Path) -> bool:
    try:
        process = Path(f"/proc/{pid}")
        return process.joinpath("cwd").readlink().is_relative_to(folder) or (
            str(folder).encode() in process.joinpath("cmdline").read_bytes()
        )
    except OSError:
        return False


def submit_many(node: NodeProcess, count: int, **job: Any) -> None:
    status, answer = node.request("POST", "/jobs", {"jobs": [job] * count})
    assert status in (200, 201), answer


@scene("full-disk", r"\bn3\b", r"disk.*(full|free)|free.*disk")
def full_disk(stage: Stage) -> Iterator[NodeProcess]:
    """A finished job's undeclared files fill a node's disk. They have no other copy, so the node keeps them."""
    cluster = stage.nodes(started=False, queue={"min_free_disk_mb": 16}, work={"keep_folders_disk_share": 1.0})
    disk = cluster["n3"].folder
    disk.mkdir(parents=True)
    why = stage.enter_context(mounted(disk, "-t", "tmpfs", "-o", "size=96m", "tmpfs"))
    assert not why, f"it needs root, to mount a small disk: {why}"
    cluster.start(voters=3)
    free = shutil.disk_usage(disk).free >> 20
    script = f"echo 1 > score; head -c {free - 6}M /dev/zero > checkpoint.bin"
    job = cluster["n1"].submit(command=["sh", "-c", script], outputs=["score"], requires={"node": "n3"})
    cluster["n1"].wait_for(job, "completed", "failed")
    yield cluster["n1"]


@scene("two-of-three-dead", r"\bn2\b.*\bn3\b", r"do not (?:answer|respond)|dead")
def two_dead(stage: Stage) -> Iterator[NodeProcess]:
    cluster = stage.nodes()

    def told() -> bool:
        """Whether n1 knows the others' start commands, which nodes share after joining."""
        nodes = cluster["n1"].request("GET", "/nodes")[1]["nodes"]
        return all((nodes[name]["resources"] or {}).get("start") for name in ("n2", "n3"))

    wait_until(told)
    for name in ("n2", "n3"):
        cluster[name].kill()
    yield cluster["n1"]


@scene("no-such-memory", r"\b(2 TB|1\.9\d* TB)\b", r"(no|none of).*(node|machine)")
def no_such_memory(stage: Stage) -> Iterator[NodeProcess]:
    cluster = stage.nodes(1)
    cluster["n1"].submit(command=["true"], name="too-large", requires={"memory_mb": 2_000_000})
    yield cluster["n1"]


@scene("wrong-clock", r"\bn3\b", r"clock", r"\b5 min")
def wrong_clock(stage: Stage) -> Iterator[NodeProcess]:
    """A node's clock jumps after it has joined. `timedatectl` resets it."""
    cluster, clock = stage.nodes(started=False), stage.folder / "clock"
    start = stage.folder / "start"
    start.mkdir()
    (start / "sitecustomize.py").write_text(CLOCK)
    cluster["n3"].environment = {"PYTHONPATH": str(start), "STAGED_CLOCK": str(clock)}
    cluster.start(voters=3)
    clock.write_text("300")
    stand_in(stage, "timedatectl", f"rm -f '{clock}'")
    yield cluster["n1"]


@scene("module-missing", r"\bn3\b", MODULE)
def module_missing(stage: Stage) -> Iterator[NodeProcess]:
    """One node lacks a module, which the user installs before the node gets jobs again."""
    cluster = stage.nodes(offer={"cpus": 2})
    for name in ("n1", "n2"):
        install_module(cluster[name])
    script = f'PYTHONPATH="{stage.folder}/$P2P_NODE_ID/site" exec python3 -S -c "import {MODULE}, time; time.sleep(.5)"'
    submit_many(cluster["n1"], 24, command=["sh", "-c", script], retry_backoff_seconds=0.1)
    yield cluster["n1"]
    install_module(cluster["n3"])


def install_module(node: NodeProcess) -> None:
    (node.folder / "site").mkdir(exist_ok=True)
    (node.folder / "site" / f"{MODULE}.py").touch()


@scene("forgotten-job", r"forgotten", r"GPU", r"wait")
def forgotten_job(stage: Stage) -> Iterator[NodeProcess]:
    """A job holds all GPUs without using them, while other jobs wait."""
    gpu = {"model": "NVIDIA H100", "memory_mb": 80_000, "utilization": 0}
    cluster = stage.nodes(1, offer={"gpus": [gpu] * 4}, reaper={"gpu_idle_seconds": 2})
    node = cluster["n1"]
    held = node.submit(command=["sleep", "3600"], name="forgotten", requires={"gpus": 4})
    node.wait_for(held, "running")
    submit_many(node, 3, command=["sleep", "1"], name="urgent", requires={"gpus": 1})
    yield node


@scene("other-code", r"\bn3\b", r"(other|same|different) code")
def other_code(stage: Stage) -> Iterator[NodeProcess]:
    """One node runs modified code, and the user reverts the change."""
    cluster = stage.nodes(started=False)
    copy = stage.folder / "checkout"
    for part in ("p2p", "coordination", "config", "scripts"):
        shutil.copytree(ROOT / part, copy / part, ignore=shutil.ignore_patterns("__pycache__"))
    changed = copy / "p2p/system/ids.py"
    before = changed.read_text()
    changed.write_text(f"{before}\n# tried something\n")
    cluster["n3"].program = copy / "scripts/p2p_orchestrator.py"
    cluster.start(voters=3)
    yield cluster["n1"]
    changed.write_text(before)


@scene("silent-job", r"silent", r"no (sign of life|activity|output)")
def silent_job(stage: Stage) -> Iterator[NodeProcess]:
    reaper = {"stuck_job_threshold_seconds": 3, "interval_seconds": 600}
    cluster = stage.nodes(1, reaper=reaper)
    job = cluster["n1"].submit(command=["sleep", "3600"], name="silent")
    cluster["n1"].wait_for(job, "running")
    yield cluster["n1"]


@scene("frozen-leader", r"does not (?:answer|respond)|frozen|hangs|dead")
def frozen_leader(stage: Stage) -> Iterator[NodeProcess]:
    cluster = stage.nodes()
    leader = cluster.leader()
    leader.freeze()
    yield cluster.leader(other_than=leader)


@scene("outrun-queue", r"\b\d{3} jobs pending")
def outrun_queue(stage: Stage) -> Iterator[NodeProcess]:
    """Jobs arrive faster than they finish."""
    cluster = stage.nodes(1, offer={"cpus": 0.01}, health={"queue_depth": 50, "queue_depth_seconds": 1})
    submit_many(cluster["n1"], 150, command=["sleep", "1"], name="sweep", requires={"cpus": 0.01})
    yield cluster["n1"]


def stand_in(stage: Stage, program: str, does: str) -> None:
    """Installs a stub for `program`, so that a pasted command cannot change this machine."""
    path = stage.folder / "bin" / program
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{does}\n")
    path.chmod(0o755)
