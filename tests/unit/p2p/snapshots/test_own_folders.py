"""The repositories and caches that a job creates in its project are in its snapshots, and not in its outputs."""

from __future__ import annotations

import hashlib
import itertools
import os
import time

import pytest

from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Recorded
from p2p.snapshots.listing import omitted, project_manifest
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.transfer.project_manifest import Continued, ProjectManifest
from p2p.transfer.sending.scan import scan
from p2p.worker.lifecycle.preparing import record
from tests.unit.p2p.snapshots.attempt import Attempt, next_tick, read
from tests.unit.p2p.worker.snapshots.test_job_snapshots import node  # noqa: F401 - a fixture

OWN = ("src/study/.git/HEAD", "src/t/CACHEDIR.TAG", "src/t/a", "src/__pycache__/state", "src/.venv/a", "data/.hg/a")
GIVEN = (".git/HEAD", ".git/index", "src/env/pyvenv.cfg")


def write(folder, *paths):
    for path in paths:
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(f"{path} at {time.time_ns()}")


@pytest.fixture
def start(node):  # noqa: F811
    async def start(name="a", given=GIVEN, continued=(), **fields):
        if node.recorded and not continued:
            fields["snapshots"] = [Recorded(1, 0, {0: node.recorded[-1]}).for_worker()]
        job = node.add(name, working_dir="0" * 64, project="1" * 64, cwd="src", output_paths=["."], **fields)
        job.cwd.mkdir(parents=True)
        (job.cwd / "train.py").write_text("train")
        uploaded = scan(job.work)
        node.store.add(uploaded.tree, uploaded.files, link=False)
        job.spec.working_dir = uploaded.tree.root
        upload = ProjectManifest({b"src/train.py": 10**18}, continued=continued)
        project_manifest.apply(job, uploaded.tree, upload.packed())
        write(job.work, *given)
        record(job, await node.snapshots.restore(job))
        next_tick(job.folder)
        return job

    return start


async def save(node, job):  # noqa: F811
    await node.save(job, name="step")
    await node.turn()


def paths_in(node, root):  # noqa: F811
    return [entry.path.decode() for entry in node.store.tree(root).entries]


def warned(job):
    return [(warning["code"], warning["fields"]["paths"]) for warning in job.preparation.restore_warnings]


async def test_own_repositories_and_caches_are_restored_and_the_given_ones_stay(node, start):  # noqa: F811
    job = await start()
    write(job.work, *OWN, "src/lib/__pycache__/a.pyc", "src/__pycache__/b.pyc.123", ".git/index")
    write(job.work, "src/env/lib/__pycache__/c.pyc")
    await save(node, job)
    second = await start("b")
    restored, written = read(second.work), read(job.work)
    assert restored.keys() == {*OWN, *GIVEN, "src/train.py"}
    assert all((restored[path] == written[path]) == (path in OWN) for path in (*OWN, *GIVEN))
    assert (warned(second), (await node.snapshots._attempt(job)).watcher.problem) == ([], "")
    await save(node, second)
    assert read((await start("c")).work).keys() == restored.keys()


async def test_own_repositories_and_caches_are_no_outputs(node, start):  # noqa: F811
    job = await start()
    write(job.work, *OWN, "src/result")
    os.mkfifo(job.cwd / "study/.git/socket")
    (job.cwd / "t/link").symlink_to("/usr")
    await save(node, job)
    read_by_clients = [path for path in paths_in(node, node.recorded[-1].whole.root) if path.startswith("above/")]
    assert read_by_clients == ["above/data"]
    await node.end(job, exit_code=0)
    assert paths_in(node, Outputs.unpacked(job.outcome.outputs).root) == ["result", "study", "train.py"]
    project = node.store.tree(Outputs.project_in(job.outcome.outputs).root)
    assert [entry.path for entry in project.entries] == [b"above/data", b"project"]
    manifest = ProjectManifest.unpacked(node.store.read_file(project.entries[-1]))
    assert {b"data/.hg", b"src/study/.git", b"src/t"} <= set(manifest.skipped)
    assert (manifest.is_complete, manifest.links, job.outcome.warnings) == (True, {}, [])


@pytest.mark.parametrize(
    ("path", "folder"), [(".git/refs/heads/main", ".git"), ("src/env/lib/a.py", "env"), ("src/new/pyvenv.cfg", "new")]
)
async def test_change_that_is_left_out_causes_a_warning_at_once_and_at_the_restore(
    node,  # noqa: F811
    start,
    monkeypatch,
    path,
    folder,
):
    monkeypatch.setattr(omitted, "FIRST_SECONDS", 0)
    job = await start()
    write(job.work, path)
    await save(node, job)
    assert repr(folder) in job.heartbeat.snapshot_problem
    assert warned(await start("b")) == [("files_left_out", [folder])]


async def test_own_repository_in_a_directory_of_the_host_is_turned_back_and_the_users_is_not(node, tmp_path):  # noqa: F811
    host = tmp_path / "host"
    write(host, ".git/HEAD")
    job = node.add("a", cwd=str(host), output_paths=["."])
    await node.snapshots.restore(job)
    write(host, "study/.git/HEAD")
    await save(node, job)
    saved = read(host)
    write(host, "study/.git/HEAD", "study/.git/later", ".git/later")
    snapshots = [Recorded(1, 0, {0: node.recorded[-1]}).for_worker()]
    await node.snapshots.restore(node.add("a", attempt=2, cwd=str(host), output_paths=["."], snapshots=snapshots))
    assert read(host) == saved | {".git/later": (host / ".git/later").read_bytes()}


async def test_continued_component_gets_its_repository_and_modes(node, start):  # noqa: F811
    component = {"job": "first", "follow": {}, "followed": [], "ids": {}}
    job = await start(component=component)
    write(job.work, "src/study/.git/HEAD", "src/shard")
    (job.cwd / "shard").chmod(0o444)
    await node.end(job, exit_code=0)
    earlier = Continued({"0": [Outputs.project_in(job.outcome.outputs).root]}, [])
    second = await start("b", continued=[earlier], component=component | {"continues": "a"})
    assert read(second.cwd / "study") == read(job.cwd / "study") != {}
    assert (second.cwd / "shard").stat().st_mode & 0o777 == 0o444


def test_attempt_without_a_record_of_its_given_paths_leaves_out_every_repository(tmp_path):
    job = Attempt(tmp_path, output_paths=["."]).job
    write(job.work, ".git/HEAD", "t/CACHEDIR.TAG", "model")
    places = SnapshotPlaces(job)
    assert (list(places.list()), places.about_omitted()) == ([b"declared/model"], "")


@pytest.fixture
def attempt(tmp_path):
    attempt = Attempt(tmp_path, output_paths=["."])
    omitted.note_given(attempt.job, [])
    attempt.write("cache/CACHEDIR.TAG", b"tag")
    return attempt


def test_filling_a_cache_or_cloning_is_neither_work_nor_state(attempt):
    for name in ("cache/weights-1.bin", "clone/.git/objects/12.pack"):
        attempt.write(name, b"downloaded")
    attempt.run(30)
    snapshot = attempt.snapshots[-1].snapshot
    assert (snapshot.saved_after_ms, snapshot.has_state) == (0, False)


@pytest.mark.parametrize(("name", "is_in_doubt"), [("cache/blob", False), ("cache/last.pt", True), (".git/a", True)])
def test_open_file_in_a_cache_causes_no_doubt_unless_it_is_named_like_a_checkpoint(attempt, name, is_in_doubt):
    attempt.start(attempt.write_slowly(name, b"x" * 10_000, 100))
    attempt.run(12)
    assert bool(attempt.snapshots) != is_in_doubt


def test_program_that_commits_with_each_save_gets_a_snapshot_in_each_slot(attempt):
    def train():
        for epoch in itertools.count():
            yield 3.5
            for kind in ("blob", "tree", "commit"):
                name = hashlib.sha256(f"{kind} {epoch}".encode()).hexdigest()
                attempt.write(f"configs/.git/objects/{name[:2]}/{name[2:40]}", name.encode())
            attempt.write("configs/.git/refs/heads/main", name.encode())
            attempt.write(f"epoch-{epoch}.pt", b"weights")

    attempt.start(train())
    attempt.run(120)
    assert len(attempt.snapshots) >= 13
    assert not any(taken.snapshot.doubt for taken in attempt.snapshots)
