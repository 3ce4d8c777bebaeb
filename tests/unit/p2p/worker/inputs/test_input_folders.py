"""Inputs in a job's directory: regular files that no other job can change, without a copy for every job."""

from __future__ import annotations

import mmap
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from config.settings import WorkerSettings
from coordination.job_warnings import messages
from coordination.jobs.limits import INPUT_MODE
from coordination.scheduling.fit import Offer
from p2p.features.environments.worker import JobSetup
from p2p.filestore.tree_cache import TreeCache
from p2p.node.job_use import WorkerUse
from p2p.transfer.sending.scan import scan
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.folders import overlays
from p2p.worker.folders.job_folders import INPUT_COPIES
from p2p.worker.hooks import WorkerHooks
from p2p.worker.inputs import copies
from p2p.worker.inputs.work_folder import NotPrepared
from p2p.worker.launch.start_specs import StartSpecs
from p2p.worker.workspace import input_notes
from tests.unit.p2p.filestore.on_threads import FilesOnThreads
from tests.unit.p2p.transfer.trees import look, written
from tests.unit.p2p.worker.parts import work_folders

pytestmark = pytest.mark.system

DATA = {"train/a.txt": b"original", "train/same.txt": b"original", "b.bin": b"weights", "empty": b""}
ACCIDENTS = [
    "echo changed > data/train/a.txt",
    "echo more >> data/train/a.txt",
    "chmod -R u+w data; printf X | dd of=data/train/a.txt conv=notrunc status=none",
    "cp -r data mine; echo changed > mine/train/a.txt",
    "rm -r data/train; touch data/labels.cache",
]


class Files(FilesOnThreads):
    async def ensure(self, root: str) -> None:
        assert self.store.has(root)


class Node:
    """The parts of a node that build and start jobs, with a folder whose name would break mount options."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.files = folder, Files(folder / "a,b:c/files")
        self.files.store._copier._clones = False  # as on ext4, wherever the tests run
        self.allocations = Allocations("n", Offer(node="n", cpus=1), folder / "a,b:c/jobs", 9)
        self.count = 0
        self.restart()
        self.data = self.put(DATA)

    def restart(self) -> None:
        files: Any = self.files
        self.start_specs = StartSpecs(self.allocations, hooks := WorkerHooks(), "http://x")
        self.work = work_folders(files, TreeCache(files), self.allocations, hooks)
        hooks.setup = JobSetup(files, self.work, self.start_specs, self.folder / "setup", WorkerSettings())

    def put(self, content: dict[str, bytes] | bytes) -> str:
        self.count += 1
        source = self.folder / f"source-{self.count}"
        source.write_bytes(content) if isinstance(content, bytes) else written(source, content)
        scanned = scan(source)
        self.files.store.add(scanned.tree, scanned.files, link=False)
        return scanned.tree.root

    async def job(self, mode: str, script: str = ":", roots: dict[str, str] | None = None, **more: Any) -> LocalJob:
        self.count += 1
        inputs = {path: {"root": root} for path, root in (roots or {"data": self.data}).items()}
        fields = {"command": ["sh", "-ec", script], "inputs": inputs, "env": {INPUT_MODE: mode}, **more}
        job = self.allocations.add({"id": f"job-{self.count}", "attempt": 1, **fields})
        await self.work.make(job)
        return job

    def start(self, job: LocalJob) -> subprocess.CompletedProcess[str]:
        spec = self.start_specs.of(job, WorkerSettings())
        cwd = spec.cwd or spec.directory
        return subprocess.run(spec.argv, cwd=cwd, env=dict(spec.env), capture_output=True, text=True, check=False)

    def run(self, job: LocalJob) -> str:
        done = self.start(job)
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    """Every input counts as large, and the disk as empty enough."""
    for name in ("REUSED_BYTES", "LARGE_BYTES", "FREE_SHARE", "RESERVE_BYTES"):
        monkeypatch.setattr(copies, name, 1 if name == "LARGE_BYTES" else 0)
    monkeypatch.setattr(copies.InputCopies, "_detects_writes", True)
    node = Node(tmp_path)
    yield node
    node.files.stop()


@pytest.fixture(scope="module")
def mount_problem(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Probe with the system's tools, so that a broken launcher fails the tests instead of skipping them."""
    script = "mkdir l u w; mount -t overlay overlay -o lowerdir=l,upperdir=u,workdir=w u; touch u/f"
    if shutil.which("unshare") is None:
        return "unshare is not installed"
    for flags in ("-m", "-rm"):
        command, folder = ["unshare", flags, "sh", "-ec", script], tmp_path_factory.mktemp("mount")
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return ""
    return done.stderr


@pytest.fixture
def overlay(mount_problem: str) -> str:
    if mount_problem:
        pytest.skip(f"no overlay mounts here: {mount_problem}")
    return "overlay"


@pytest.fixture(params=["copy", "overlay"])
def mode(request: pytest.FixtureRequest) -> str:
    return "copy" if request.param == "copy" else str(request.getfixturevalue("overlay"))


def warnings_of(job: LocalJob, error: str | None = None) -> str:
    return "\n".join(messages(input_notes.warnings(job.folder, error)))


def inodes(job: LocalJob) -> dict[str, int]:
    return {path: (job.work / "data" / path).stat().st_ino for path in DATA}


def count_copies(node: Node, monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The paths that are copied from the store from now on."""
    copied: list[bytes] = []
    copy = node.files.store.copy_object
    monkeypatch.setattr(node.files.store, "copy_object", lambda entry, to: (copied.append(entry.path), copy(entry, to)))
    return copied


# -- both modes ------------------------------------------------------------------------------------------------------


async def test_input_is_a_directory_of_regular_files(node: Node, mode: str) -> None:
    job = await node.job(mode, "find . -type f; find . -type l", {"data": node.data, "in/one": node.put(b"1")})
    assert sorted(node.run(job).split()) == sorted(["./in/one", *(f"./data/{path}" for path in DATA)])
    assert (len(job.launch.mounts), warnings_of(job)) == (2 if mode == "overlay" else 0, "")


@pytest.mark.parametrize("accident", ACCIDENTS)
async def test_writes_reach_neither_other_jobs_nor_the_store(node: Node, mode: str, accident: str) -> None:
    read = "cat data/train/*; ls data"
    expected = "originaloriginalb.bin\nempty\ntrain\n"
    concurrent, writer = await node.job(mode, read), await node.job(mode, accident)
    node.run(writer)
    writer.phase = Phase.ENDED
    assert node.run(concurrent) == node.run(await node.job(mode, read)) == expected
    assert node.files.store.verify(node.data)


async def test_write_changes_only_one_of_two_equal_files(node: Node, mode: str) -> None:
    assert node.run(await node.job(mode, "printf new > data/train/a.txt; cat data/train/*")) == "neworiginal"


async def test_write_to_a_single_file_input_is_private(node: Node, mode: str) -> None:
    roots = {"model.pt": node.put(b"old")}
    writer = await node.job(mode, "printf er >> model.pt; cat model.pt", roots)
    assert node.run(writer) == "older"
    writer.phase = Phase.ENDED
    assert node.run(await node.job(mode, "cat model.pt", roots)) == "old"


async def test_node_sees_the_files_that_a_job_creates(node: Node, mode: str) -> None:
    job = await node.job(mode, "echo 1 > data/train/labels.cache; echo 2 > result")
    node.run(job)
    assert [(job.work / path).read_text() for path in ("data/train/labels.cache", "result")] == ["1\n", "2\n"]


async def test_input_merges_with_the_project_and_wins_conflicts(node: Node, mode: str) -> None:
    project = {"data/.gitkeep": b"", "data/train/a.txt": b"sample", "data/train/same.txt": b"original"}
    project |= {"data/train/own": b"own", "data/b.bin/inner": b"x"}
    job = await node.job(mode, "cat data/.gitkeep data/b.bin data/train/*", working_dir=node.put(project))
    assert node.run(job) == "weightsoriginalownoriginal"
    assert warnings_of(job).endswith("'data' replaced 'data/b.bin', 'data/train/a.txt' in the job's directory")


async def test_input_merges_with_what_setup_has_made(node: Node, mode: str) -> None:
    setup = "mkdir data; printf made > data/made"
    job = await node.job(mode, "cat data/made data/b.bin", working_dir=node.put({"x": b""}), setup=setup)
    assert node.run(job) == "madeweights"


@pytest.mark.parametrize("inner", ["data/train/a.txt", "data/train/new"])
async def test_inner_input_wins_over_the_one_around_it(node: Node, mode: str, inner: str) -> None:
    job = await node.job(mode, f"cat {inner} data/b.bin", {inner: node.put(b"inner"), "data": node.data})
    assert node.run(job) == "innerweights"


async def test_job_may_start_inside_its_input(node: Node, mode: str) -> None:
    job = await node.job(mode, "cat a.txt", working_dir=node.put({"x": b""}), cwd="data/train")
    assert node.run(job) == "original"


async def test_input_is_never_written_through_a_link(node: Node, mode: str, tmp_path: Path) -> None:
    (outside := tmp_path / "outside").mkdir()
    project = {"working_dir": node.put({"x": b""}), "setup": f"ln -sT {outside} data"}
    with pytest.raises(NotPrepared, match="below 'data', a link that leads out"):
        await node.job(mode, roots={"data/images": node.data}, **project)
    with pytest.raises(NotPrepared, match="below 'x', which is not a directory"):
        await node.job(mode, roots={"x/images": node.data}, **project)
    job = await node.job(mode, "cat data/b.bin", **project)
    assert (node.run(job), look(outside)) == ("weights", {})
    assert "'data' replaced 'data'" in warnings_of(job)


# -- overlays --------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("overlay")
async def test_large_input_is_mounted_and_small_one_is_copied(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copies, "LARGE_BYTES", 2 * copies.BLOCK_BYTES)
    copied = count_copies(node, monkeypatch)
    job = await node.job("auto", "cat data/b.bin small/f", {"data": node.data, "small": node.put({"f": b"!"})})
    assert (node.run(job), copied) == ("weights!", [b"f"])


async def test_launcher_does_not_change_the_process(node: Node, overlay: str) -> None:
    script = "env | cut -d= -f1 | sort; grep SigIgn /proc/$$/status; id -u; id -g; ls /proc/$$/fd"
    for name in ("LC_ALL", "LC_CTYPE"):  # without these, Python adds LC_CTYPE
        node.start_specs._environment.pop(name, None)
    jobs = [await node.job(mode, script, env={INPUT_MODE: mode, "LANG": "C"}) for mode in ("copy", overlay)]
    assert node.run(jobs[0]) == node.run(jobs[1])


async def test_missing_program_behind_the_launcher_exits_with_127(node: Node, overlay: str) -> None:
    done = node.start(await node.job(overlay, command=["no-such-program"]))
    assert (done.returncode, done.stderr) == (127, "cannot run 'no-such-program': No such file or directory\n")


async def test_failure_that_an_overlay_may_cause_names_the_remedy(node: Node, overlay: str) -> None:
    job = await node.job(overlay, "rm -r data")
    assert f"--env {INPUT_MODE}=copy" in warnings_of(job, node.start(job).stderr)
    assert warnings_of(job, "ZeroDivisionError") == ""


async def test_folder_of_an_attempt_with_an_overlay_is_deleted(node: Node, overlay: str) -> None:
    job = await node.job(overlay, "rm data/b.bin")
    node.run(job)
    del node.allocations.jobs[job.key]
    node.allocations.make_room(1 << 62)
    assert not job.folder.exists()
    assert node.files.store.verify(node.data)


async def test_mounted_input_counts_as_used_while_its_job_runs(node: Node, overlay: str) -> None:
    await node.job(overlay)
    store = node.files.store
    store._held[node.data] = store._held[node.data]._replace(used_at=0.0)
    node.restart()
    node.work.tidy()
    assert not store.drop(node.data, unused_since=1.0)


async def test_forced_copy_is_reported_and_a_reused_one_is_not(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overlays, "probe", lambda *_: "unshare: Operation not permitted")
    first = await node.job("auto")
    assert "'data' was copied" in warnings_of(first) and "unshare: Operation not permitted" in warnings_of(first)
    first.phase = Phase.ENDED
    assert warnings_of(await node.job("auto")) == ""


async def test_host_without_overlays_makes_no_lower_layer(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """The test mount comes first, which also keeps its unmount from flushing the new layer."""
    monkeypatch.setattr(overlays, "probe", lambda *_: "unshare: Operation not permitted")
    await node.job("auto")
    assert not list((node.files.store.folder / "folders").iterdir())


async def test_command_with_docker_gets_a_copy(node: Node) -> None:
    job = await node.job("auto", "cd . && docker run -v $PWD:/w image")
    assert not job.launch.mounts and "the command uses docker" in warnings_of(job)


async def test_reflinks_are_preferred_to_an_overlay(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.files.store._copier._clones = True
    monkeypatch.setattr(node.files.store._copier, "_clone", lambda source, into: os.sendfile(into, source, 0, 99) > 0)
    copied = count_copies(node, monkeypatch)
    job = await node.job("auto", "cat data/b.bin")
    assert (node.run(job), job.launch.mounts, warnings_of(job), copied) == ("weights", [], "", [b"empty"])


# -- copies ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("parked", [False, True])
@pytest.mark.parametrize("single", [False, True])
async def test_next_job_reuses_a_copy(node: Node, monkeypatch: pytest.MonkeyPatch, parked: bool, single: bool) -> None:
    roots = {"data": node.put(b"one") if single else node.data}
    first = await node.job("copy", roots=roots)
    copied = count_copies(node, monkeypatch)
    for _ in range(2):
        first.phase = Phase.ENDED
        node.restart()
        if parked:
            node.work.tidy()
            assert not [path for path in first.work.rglob("*") if path.is_file()]
        first = await node.job("copy", "cat data" if single else "cat data/b.bin", roots)
        assert (node.run(first), copied) == ("one" if single else "weights", [])


async def test_running_job_keeps_its_copy(node: Node) -> None:
    running = await node.job("copy")
    before = inodes(running)
    node.restart()
    node.work.tidy()
    node.work.copies.free(1 << 62)
    assert set(inodes(await node.job("copy")).values()).isdisjoint(before.values())
    assert inodes(running) == before


def write_through_mmap(path: Path) -> None:
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:1] = b"X"


def move_and_leave_link(path: Path) -> None:
    path.parent.rename(kept := path.parents[2] / "kept")
    path.parent.symlink_to(kept)


CHANGES: dict[str, Callable[[Path], object]] = {
    "same size": lambda path: path.write_bytes(b"ORIGINAL"),
    "mmap": write_through_mmap,
    "chmod": lambda path: path.chmod(0o400),
    "hard link": lambda path: (path.parents[2] / "kept").hardlink_to(path),
    "moved directory": move_and_leave_link,
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
async def test_changed_file_stays_with_its_job(
    node: Node, monkeypatch: pytest.MonkeyPatch, change: Callable[[Path], object]
) -> None:
    roots = {"data": node.put({"train/a": b"original", "b": b"b"})}
    first = await node.job("copy", roots=roots)
    change(first.work / "data/train/a")
    first.phase, copied = Phase.ENDED, count_copies(node, monkeypatch)
    assert node.run(await node.job("copy", "cat data/train/a", roots)) == "original"
    assert copied == [b"train/a"] and (first.work / "data/train/a").exists()


@pytest.mark.skipif(not os.access("/dev/shm", os.W_OK), reason="needs a tmpfs")
def test_probe_agrees_with_tmpfs_about_writes_through_mmap() -> None:
    store: Any = None
    script = "import mmap, os, tempfile; f = tempfile.TemporaryFile(dir='/dev/shm', buffering=0); f.write(b'0'); "
    script += "os.utime(f.fileno(), (0, 0)); m = mmap.mmap(f.fileno(), 1); m[0]; m[0] = 1; m.close(); "
    script += "print(os.fstat(f.fileno()).st_mtime != 0)"
    seen = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.strip()
    assert str(copies.InputCopies(store, Path("/dev/shm"), set)._detects_writes) == seen


async def test_copy_is_not_reused_after_a_reboot(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    (await node.job("copy")).phase = Phase.ENDED
    monkeypatch.setattr(copies, "_boot", lambda: "another")
    copied = count_copies(node, monkeypatch)
    await node.job("copy")
    assert len(copied) == len(DATA)


@pytest.mark.parametrize("reason", ["age", "store needs room"])
async def test_parked_copy_is_deleted(node: Node, reason: str) -> None:
    (await node.job("copy")).phase = Phase.ENDED
    node.work.tidy()
    parked = node.allocations.folder / INPUT_COPIES
    node.work.tidy()
    os.utime(parked, (0, 0))
    node.allocations.prune(keep=0, hours=1)
    assert len(list(parked.iterdir())) == 2
    if reason == "age":
        os.utime(next(parked.glob("*+")), (0, 0))
        node.work.tidy()
    else:
        WorkerUse(lambda: SimpleNamespace(files=node), None).free_copies(1 << 62)
    assert not list(parked.iterdir())


async def test_copy_that_does_not_fit_fails_before_it_is_written(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copies, "RESERVE_BYTES", 1 << 62)
    copied = count_copies(node, monkeypatch)
    with pytest.raises(NotPrepared, match="not enough disk space for the input 'data'"):
        await node.job("copy")
    assert not copied and node.work.copies._promised_bytes == 0


async def test_cancelled_job_stops_its_copy(node: Node, tmp_path: Path) -> None:
    (stop := threading.Event()).set()
    with pytest.raises(copies.Stopped):
        node.work.copies.place(node.files.store.tree(node.data), tmp_path / "target", "job.1", stop)
