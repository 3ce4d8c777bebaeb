"""The parts of a node that prepare a job's directory and start its command, with real processes and no server."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest

from config.settings import WorkerSettings
from coordination.scheduling.fit import GpuOffer, Offer
from p2p.features.environments.worker import JobSetup
from p2p.filestore.tree_cache import TreeCache
from p2p.transfer.sending.scan import scan
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.phases import Phase
from p2p.worker.hooks import WorkerHooks
from p2p.worker.launch.start_specs import StartSpecs
from p2p.worker.machine import job_environment
from tests.unit.p2p.filestore.on_threads import CacheLeader, FilesOnThreads
from tests.unit.p2p.worker.parts import work_folders

GPUS = (
    GpuOffer(uuid="a100", model="A100", compute_capability="8.0"),
    GpuOffer(uuid="a30", model="A30", compute_capability="8.0"),
    GpuOffer(uuid="h100", model="H100", compute_capability="9.0"),
    GpuOffer(uuid="declared-t4", model="Tesla T4"),
    GpuOffer(uuid="declared-l4", model="L4"),
)


class Node:
    """`project` holds the files of the jobs' working directory, by path."""

    def __init__(self, folder, leader, name):
        self.folder, self.files = folder, FilesOnThreads(folder / "files", leader, name)
        commands = job_environment.make_commands(folder / "bin", os.environ)
        self.allocations = Allocations(name, Offer(node=name, cpus=1), folder / "jobs", 99)
        self.commands = commands
        self.project, self.count = {"train.py": "print(1)"}, 0
        self.restart()

    def restart(self, **work):
        hooks = WorkerHooks()
        self.start_specs = StartSpecs(self.allocations, hooks, "http://x", self.commands)
        self.cache = TreeCache(self.files)
        self.work = work_folders(self.files, self.cache, self.allocations, hooks)
        self.setup = JobSetup(
            self.files, self.work, self.start_specs, self.folder / "setup", WorkerSettings(**work), lambda: GPUS
        )
        hooks.setup = self.setup

    def put(self, content):
        shutil.rmtree(source := self.folder / "source", ignore_errors=True)
        for path, text in content.items():
            (source / path).parent.mkdir(parents=True, exist_ok=True)
            (source / path).write_bytes(text if isinstance(text, bytes) else text.encode())
        scanned = scan(source)
        self.files.store.add(scanned.tree, scanned.files, link=False)
        return scanned.tree.root

    def job(self, command=":", inputs=(), **fields):
        self.count += 1
        fields["command"] = ["sh", "-ec", command] if isinstance(command, str) else command
        fields["inputs"] = {path: {"root": self.put(content)} for path, content in dict(inputs).items()}
        root = self.put(self.project)
        return self.allocations.add({"id": f"job-{self.count}", "attempt": 1, "working_dir": root, **fields})

    async def start(self, job):
        await self.work.make(job)
        spec = self.start_specs.of(job, WorkerSettings())
        cwd = spec.cwd or spec.directory
        done = subprocess.run(spec.argv, cwd=cwd, env=dict(spec.env), capture_output=True, text=True, check=False)
        job.phase = Phase.ENDED
        return done

    async def run(self, command=":", **fields):
        """Runs a job, and returns its output with WORK in place of its directory."""
        done = await self.start(job := self.job(command, **fields))
        assert done.returncode == 0, done.stderr
        return done.stdout.replace(str(job.work), "WORK").strip()

    @property
    def builds(self):
        return len(list(self.folder.glob("setup/[0-9a-f]*/log")))  # without that of the background compiler


@pytest.fixture
async def make_node(tmp_path):
    leader, nodes = CacheLeader(), []

    def make(name):
        nodes.append(Node(tmp_path / name, leader, name))
        return nodes[-1]

    yield make
    for node in nodes:
        await node.setup.stop()
    for files in leader.nodes.values():
        files.stop()


@pytest.fixture
async def node(make_node):
    return make_node("n1")
