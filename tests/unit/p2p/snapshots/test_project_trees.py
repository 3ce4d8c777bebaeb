"""What a worker keeps and reports of a job that has a `project`."""

from __future__ import annotations

import os
import shutil
from contextlib import nullcontext

import pytest

from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Recorded
from p2p.snapshots.listing import project_manifest, volume
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import Entry, tree_of
from tests.support.volumes import exfat
from tests.unit.p2p.worker.snapshots.test_job_snapshots import node  # noqa: F401 - a fixture

UPLOADED = ("src/train.py", "src/old", "data/kept", "data/gone")
TIMES = dict.fromkeys((b"src", b"data", *map(str.encode, UPLOADED)), 10**18 + 1)


@pytest.fixture
def start(node):  # noqa: F811
    async def start(name="a", **fields):
        job = node.add(
            name, **{"working_dir": "0" * 64, "project": "1" * 64, "cwd": "src", "output_paths": ["."]} | fields
        )
        for path in UPLOADED:
            (job.work / path).parent.mkdir(parents=True, exist_ok=True)
            (job.work / path).write_text(path)
            (job.work / path).chmod(0o644)
        uploaded = scan(job.work)
        tree = tree_of(entry._replace(mode=0o100644) for entry in uploaded.tree.entries)
        node.store.add(tree, uploaded.files, link=False)
        job.spec.working_dir = tree.root
        project_manifest.apply(job, tree, ProjectManifest(TIMES).packed())
        await node.snapshots.restore(job)
        return job

    return start


async def result(node, job):  # noqa: F811
    """The manifest, and the other paths of the project tree."""
    await node.end(job, exit_code=0)
    root = Outputs.project_in(job.outcome.outputs).root
    assert root in node.copied
    with node.store.using(root) as tree:
        *above, manifest = tree.entries
        return ProjectManifest.unpacked(node.store.read_file(manifest)), [entry.path for entry in above]


async def test_result_has_only_what_changed_even_if_the_start_is_empty(node, start):  # noqa: F811
    job = await start()
    for path in ("src/train.py", "src/old", "data/gone"):
        (job.work / path).unlink()
    (job.work / "data/new").write_text("new")
    manifest, above = await result(node, job)
    assert (manifest.deleted, above) == ([b"data/gone", b"src/old", b"src/train.py"], [b"above/data/new"])
    assert (sorted(manifest.times), manifest.is_complete) == ([b"data", b"data/new", b"src"], True)


async def test_time_shortly_before_the_uploaded_one_is_a_change(node, start):  # noqa: F811
    os.utime((await start()).work / "src/old", ns=(10**18, 10**18))
    assert (await result(node, node.allocations.jobs["a", 1]))[0].times == {b"src/old": 10**18}


async def test_path_that_is_only_missing_from_the_listing_is_named_but_not_deleted(node, start):  # noqa: F811
    job = await start(inputs={"src/old": {"root": "2" * 64}})
    (job.work / "src/old").unlink()
    for path in ("data/CACHEDIR.TAG", "src/.ruff_cache/CACHEDIR.TAG", "src/clone/.git/HEAD"):
        (job.work / path).parent.mkdir(parents=True, exist_ok=True)
        (job.work / path).touch()
    manifest, _ = await result(node, job)
    assert (manifest.deleted, manifest.skipped) == ([], [b"data", b"src/clone/.git"])


async def test_only_declared_outputs_have_deletions(node, start):  # noqa: F811
    job = await start(output_paths=["old"])
    shutil.rmtree(job.work / "data")
    (job.work / "src/old").unlink()
    assert (await result(node, job))[0].deleted == [b"src/old"]


async def test_wiped_directory_deletes_nothing(node, start):  # noqa: F811
    shutil.rmtree((job := await start()).work)
    assert (await result(node, job))[0].deleted == []


async def test_permissions_count_only_until_the_store_has_linked_the_files(node, start):  # noqa: F811
    job = await start()
    assert (await result(node, job))[0].has_modes
    job.outcome.outputs = None  # as after a restart of the node
    assert not (await result(node, job))[0].has_modes


@pytest.mark.parametrize("lacks_project", [False, True])
async def test_files_above_the_start_are_restored_if_the_snapshot_has_the_project(node, start, lacks_project):  # noqa: F811
    job = await start(project=None if lacks_project else "1" * 64)
    (job.work / "data/gone").rename(job.work / "data/model")
    (job.work / "data/kept").chmod(0o750)
    await node.save(job, name="step-1")
    await node.turn()
    retry = await start("b", snapshots=[Recorded(1, 0, {0: node.recorded[-1]}).for_worker()])
    assert {path.name for path in (retry.work / "data").iterdir()} == {"kept", "gone" if lacks_project else "model"}
    assert lacks_project or (retry.work / "data/kept").stat().st_mode & 0o777 == 0o750


@pytest.mark.system
async def test_modes_and_times_survive_a_stay_on_a_volume_that_stores_neither(node, start):  # noqa: F811
    snapshots = []
    for name, disk in (("a", nullcontext), ("b", exfat)):
        with disk(node.allocations.folder):
            job = await start(name, snapshots=snapshots)
            (job.cwd / name).write_text(name)
            if name == "a":
                (job.cwd / name).chmod(0o700)
                os.utime(job.cwd / name, ns=(0, 10**18 + 7))
            await node.save(job, name=name)
            await node.turn()
            snapshots = [Recorded(1, 0, {0: node.recorded[-1]}).for_worker()]
    job = await start("c", snapshots=snapshots)
    modes = {path.name: path.stat().st_mode & 0o777 for path in job.cwd.iterdir()}
    assert modes == {"a": 0o700, "b": 0o644, "old": 0o644, "train.py": 0o644}
    manifest, above = await result(node, job)
    assert (above, manifest.times.keys() - {b"src"}) == ([], {b"src/a", b"src/b"})
    assert manifest.times[b"src/a"] == 10**18 + 7


async def test_link_that_the_volume_shows_as_a_file_is_rejected(start):
    with pytest.raises(OSError, match="does not keep the symbolic link 'src/old'"):
        volume.check_upload(await start(), tree_of([Entry(b"src/old", 0o120777, 0, b"train.py")]))
