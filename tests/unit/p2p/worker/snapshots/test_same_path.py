"""A resumed attempt sees its folder at the path that its restored files name, with real mounts."""

from __future__ import annotations

import os
import pickle
import secrets
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import msgpack
import pytest

from config.settings import WorkerSettings
from coordination.jobs.limits import INPUT_MODE
from coordination.queue.tables.snapshots import Recorded
from coordination.scheduling.fit import Offer
from p2p.job_folder import folder_paths
from p2p.runner.linux.processes import mark_of, read_stat
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.snapshots.manifest import SnapshotManifest
from p2p.snapshots.writers import JobWriters
from p2p.system.job_user import JobUser
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.folders import overlays
from p2p.worker.hooks import WorkerHooks
from p2p.worker.launch.start_specs import StartSpecs
from p2p.worker.lifecycle.preparing import record
from p2p.worker.snapshots import same_path
from p2p.worker.snapshots.job_snapshots import JobSnapshots
from tests.support.warning_texts import text_of
from tests.unit.p2p.worker.snapshots.test_job_snapshots import Node

pytestmark = pytest.mark.system

SAVES = "mkdir -p out; pwd -P > out/state; echo $P2P_ATTEMPT >> out/attempts"
RESUMES = 'echo $P2P_ATTEMPT >> "$(cat out/state)/out/attempts"'
PATHS = 'pwd -P; echo "$PWD" "$P2P_JOB_DIR"; realpath "$P2P_OUTPUT_DIR" "$P2P_CHECKPOINT_DIR"'
COPY = {INPUT_MODE: "copy"}


class Hosts:
    """Runs the attempts of one job, each on the host with the given name, from the snapshot of the one before."""

    def __init__(self, folder, user=None):
        self.folder, self.user, self.node, self.attempt = folder, user, Node(folder / "store"), 0

    async def prepare(self, host, script, **fields):
        self.attempt += 1
        (jobs := self.folder / host / "jobs").mkdir(parents=True, exist_ok=True)
        self.allocations = Allocations(host, Offer(node=host, cpus=1), jobs, 9, user=self.user)
        snapshots = [Recorded(1, 0, {0: snapshot}).for_worker() for snapshot in self.node.recorded[-1:]]
        description = {"command": ["sh", "-ec", script], "output_paths": ["out"], "snapshots": snapshots, **fields}
        job = self.allocations.add({"id": "job", "attempt": self.attempt, **description})
        self.node.snapshots = JobSnapshots(self.node, host)
        record(job, await self.node.snapshots.restore(job))
        for folder in (job.outputs_folder, job.checkpoints_folder):
            folder.mkdir(exist_ok=True)
        return job

    def start(self, job):
        spec, pipe = StartSpecs(self.allocations, WorkerHooks(), "http://x").of(job, WorkerSettings()), subprocess.PIPE
        cwd = spec.cwd or spec.directory
        return subprocess.Popen(spec.argv, cwd=cwd, env=dict(spec.env), stdin=pipe, stdout=pipe, text=True)

    async def run(self, host, script, **fields):
        job = await self.prepare(host, script, **fields)
        with self.start(job) as process:
            self.out = process.communicate()[0]
        assert process.returncode == 0
        await self.node.end(job)
        return job

    async def run_at(self, path):
        """An attempt on a host where the folder had this path."""
        job = await self.prepare("gone", f"mkdir out; echo {path}/work > out/state")
        folder_paths.write(job.folder, [str(path)])
        with self.start(job) as process:
            process.communicate()
        await self.node.end(job)


@pytest.fixture
def hosts(tmp_path):
    if subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("no mount namespaces here")
    return Hosts(tmp_path)


@pytest.fixture
def as_nobody(hosts, monkeypatch):
    """Hosts with a job user, in a folder that only root can write to."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    user = JobUser.named("nobody")
    python = next(filter(user.can_reach, (os.path.realpath(sys.executable), "/usr/bin/python3")), None)
    if python is None or not user.can_reach(overlays.LAUNCHER):
        pytest.skip("nobody cannot read this installation")
    monkeypatch.setattr(sys, "executable", python)
    with tempfile.TemporaryDirectory(prefix="p2p-same-path-") as name:
        Path(name).chmod(0o755)
        yield Hosts(Path(name), user)


def attempts(job):
    return (job.work / "out/attempts").read_text().split()


async def test_every_later_attempt_has_the_paths_of_the_first(hosts):
    first = await hosts.run("a", f"{SAVES}; {PATHS}")
    paths = hosts.out
    await hosts.run("a", f"{RESUMES}; {PATHS}")
    assert (hosts.out, attempts(first)) == (paths, ["1"])
    shutil.rmtree(hosts.folder / "a")
    last = await hosts.run("b", f"{RESUMES}; {PATHS}")
    assert (hosts.out, attempts(last), text_of(last.preparation.restore_warnings)) == (paths, ["1", "2", "3"], "")
    assert not first.folder.exists()


async def test_node_recognizes_the_process_and_its_files_after_the_earlier_folder_is_deleted(hosts):
    first = await hosts.run("a", SAVES)
    script = f'exec 3> out/model.pt; echo; read line || :; {RESUMES}; realpath "$P2P_HOST_JOB_DIR"'
    job = await hosts.prepare("a", script)
    with hosts.start(job) as process:
        process.stdout.readline()
        shutil.rmtree(first.folder)
        assert mark_of(process.pid) == ("job", 2, job.directory)
        assert JobWriters(lambda: [read_stat(process.pid)]).open_files(SnapshotPlaces(job)) == {
            b"declared/out/model.pt": False
        }
        assert process.communicate()[0] == f"{first.folder}\n"
    assert attempts(job) == ["1", "2"]
    assert "private mount" in same_path.explain(job, "sudo: effective uid is not 0")[0]["message"]


async def test_overlay_is_inside_the_moved_folder(hosts, tmp_path):
    await hosts.run("a", SAVES)
    (tmp_path / "lower").mkdir()
    (tmp_path / "lower/file").write_text("input")
    if overlays.probe(tmp_path / "lower", tmp_path / "probe"):
        pytest.skip("no overlay mounts here")
    job = await hosts.prepare("b", 'cat "$(cat out/state)/data/file"')
    (job.work / "data").mkdir()
    job.launch.mounts = [
        overlays.OverlayMount(str(tmp_path / "lower"), str(job.work / "data"), str(job.folder / "mounts/0"))
    ]
    with hosts.start(job) as process:
        assert process.communicate()[0] == "input"


@pytest.mark.parametrize("top", ["/{new}", "/home/{new}", "{folder}/{new}", "{folder}/private", "{folder}/foreign"])
async def test_unprivileged_job_gets_a_path_that_it_cannot_create_and_no_other_access(as_nobody, top):
    hosts, folder = as_nobody, as_nobody.folder
    for name, mode, owner in (("private", 0o700, 0), ("foreign", 0o755, 4242)):
        (folder / name).mkdir(mode)
        (folder / name / "file").write_text(f"{name}\n")
        os.chown(folder / name, owner, owner)
    top = Path(top.format(new=f"p2p-{secrets.token_hex(4)}", folder=folder))
    await hosts.run_at(top / "data/jobs/job.1")
    script = f"{RESUMES}; pwd -P; id -un; cat {folder}/*/file 2> /dev/null || :; ! touch {top}/lost 2> /dev/null"
    job = await hosts.run("b", script)
    assert (hosts.out, attempts(job)) == (f"{top}/data/jobs/job.1/work\nnobody\nforeign\n", ["2"])
    assert not (top / "data").exists()


async def test_member_of_a_gang_has_its_own_path_and_reaches_its_files_by_that_of_rank_0(hosts):
    first = await hosts.run("a", SAVES)
    hosts.node.entries, zero, hosts.attempt = [], hosts.node.recorded[-1], 0
    other = await hosts.run("b", "mkdir out; touch out/shard")
    members = Recorded(1, 0, {0: zero, 1: hosts.node.recorded[-1]}).for_worker()
    job = await hosts.prepare("c", f"{RESUMES}; pwd -P", snapshots=[members], rank=1, members=["a", "c"])
    with hosts.start(job) as process:
        assert process.communicate()[0] == f"{other.work}\n"
    assert (attempts(job), attempts(first)) == (["1", "2"], ["1"])


@pytest.mark.parametrize(
    ("name", "content", "is_named"),
    [
        ("latest", lambda path: path, True),
        ("small.pkl", pickle.dumps, True),
        ("start.ckpt", lambda path: bytes(path) + bytes(100_000), True),
        ("end.ckpt", lambda path: bytes(100_000) + bytes(path), True),
        ("train.log", bytes, False),
        ("../outputs/summary.json", bytes, False),
        ("summary.json", bytes, True),  # $P2P_CHECKPOINT_DIR outranks the name
        ("model.pt", lambda path: b"weights", False),
    ],
)
async def test_path_is_kept_only_if_the_restored_state_names_it(hosts, monkeypatch, name, content, is_named):
    monkeypatch.setattr(same_path, "END_BYTES", 1_000)
    monkeypatch.setattr(overlays, "probe_view", lambda view, user: "")
    first = await hosts.prepare("a", ":")
    file, data = first.checkpoints_folder / name, content(first.work)
    file.symlink_to(data) if isinstance(data, Path) else file.write_bytes(data)
    await hosts.node.end(first)
    job = await hosts.prepare("b", ":")
    assert (job.launch.view is not None, text_of(job.preparation.restore_warnings)) == (is_named, "")


@pytest.mark.parametrize("hosts_after", ["aa", "bb"])
async def test_without_a_mount_links_lead_to_the_new_files_and_the_job_is_warned(hosts, monkeypatch, hosts_after):
    monkeypatch.setattr(overlays, "probe_view", lambda view, user: "unshare: Operation not permitted")
    first = await hosts.run("a", SAVES)
    if hosts_after == "bb":
        shutil.rmtree(hosts.folder / "a")
    for host in hosts_after:
        job = await hosts.run(host, f'{RESUMES}; echo "$P2P_OUTPUT_DIR"')
    assert (attempts(job), hosts.out) == (["1", "2", "3"], f"{first.outputs_folder}\n")
    assert all(
        part in text_of(job.preparation.restore_warnings)
        for part in (first.directory, "'out/state'", "not permitted", "Links lead")
    )
    hosts.allocations.folder_outcomes.note_end(first.folder, failed=True)
    hosts.allocations.make_room(1 << 60)
    assert first.work.is_symlink()


async def test_folder_of_another_node_is_never_replaced_by_links(hosts):
    first = await hosts.run("a", SAVES)
    job = await hosts.prepare("b", ":", env=COPY)
    assert (job.launch.view, first.work.is_symlink()) == (None, False)
    assert f"{INPUT_MODE}=copy. A program that uses the stored path may start again" in text_of(
        job.preparation.restore_warnings
    )


async def test_script_that_needs_the_host_gets_no_namespace(hosts):
    await hosts.run("a", f"{SAVES}; echo 'sudo nvidia-smi -pm 1' > out/run.sh")
    assert "the command uses sudo" in text_of((await hosts.prepare("b", "sh out/run.sh")).preparation.restore_warnings)


def test_manifest_keeps_only_paths_that_can_be_those_of_an_attempt():
    paths = [b"/etc", b"jobs/a.1", b"/a/../etc/a.1", b"//a/a.1", b"/a.1", 7, b"/a/a.1\n", b"/data/jobs/a.1"]
    assert SnapshotManifest.unpacked(msgpack.packb([1, [], [], paths])).paths == ["/data/jobs/a.1"]
    assert SnapshotManifest.unpacked(msgpack.packb([1, [], []])).paths == []
