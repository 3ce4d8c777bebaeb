"""The node moves a confined job's files instead of copying them, also with the first version of Landlock."""

from __future__ import annotations

import errno
import os
import threading
from types import SimpleNamespace

import pytest

from p2p.features.environments import earlier_bytecode
from p2p.job_folder import job_moves
from p2p.runner.confinement import behalf, landlock
from p2p.snapshots.restore import ASIDE, RestoreSource, lay_out
from p2p.system.job_user import JobUser
from p2p.system.reach import Reach
from p2p.worker.inputs import copies, hub_caches
from tests.unit.p2p.worker.behalf.host import TOKEN
from tests.unit.p2p.worker.behalf.test_races import stored


@pytest.fixture
def host(confining, monkeypatch):
    monkeypatch.setattr(landlock, "version", lambda: 1)
    return confining


def new_file(path):
    """Returns its inode."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(b"old")
    return path.stat().st_ino


def test_copy_of_an_input_is_parked_and_passes_to_the_next_job(host, monkeypatch):
    monkeypatch.setattr(copies, "REUSED_BYTES", 0)
    (store, tree), inodes = stored(host, {"sub/a": b"1"}), set()
    reused = copies.InputCopies(store, host.jobs, set)
    for job in (host.job(1), host.job(2)):
        job.act(reused.place, tree, job.work / "data", job.folder.name, threading.Event(), job.confined_user)
        inodes.add((job.work / "data/sub/a").stat().st_ino)
        reused._park(*reused._idle())
        assert not (job.work / "data/sub/a").exists()
    assert len(inodes) == 1


def test_restore_in_a_shared_folder_renames_old_and_new_files(host, monkeypatch):
    """A copy would appear before it is complete."""
    job, (store, tree) = host.job(cwd=str(host.shared), output_paths=["out"]), stored(host, {"declared/out/a": b"new"})
    old, drafts, copy_object = new_file(host.shared / "out/a"), [], store.copy_object

    def noting(entry, path):
        copy_object(entry, path)
        drafts.append(path.stat().st_ino)

    monkeypatch.setattr(store, "copy_object", noting)
    lay_out(store, None, job, RestoreSource({0: tree.root}), ())
    (aside,) = (host.shared / ASIDE).glob("*/out/a")
    assert (aside.stat().st_ino, (host.shared / "out/a").stat().st_ino) == (old, drafts[-1])


def test_bytecode_passes_to_the_next_job(host):
    earlier, job, name = host.job(1), host.job(2), "lib/__pycache__/a.cpython-311.pyc"
    inode = new_file(earlier.work / name)
    result = SimpleNamespace(uncompiled={b"lib": ("python", [SimpleNamespace(path=b"lib/a.py")])})
    job.act(earlier_bytecode.move, result, earlier.work, job.work, writes=earlier.folder)
    assert (job.work / name).stat().st_ino == inode


def test_downloaded_model_moves_to_the_cache(host):
    job, name = host.job(), "models--a--b/snapshots/1/weights"
    inode = new_file(job.work / name)
    job.act(hub_caches.keep_downloads, job.work, host.shared)
    assert (host.shared / name).stat().st_ino == inode


@pytest.mark.parametrize("folder", ["private", "readable"])
def test_nothing_moves_through_a_link_that_leaves_the_reach(host, monkeypatch, folder):
    """The link appears after the kernel has rejected the first try."""
    job, outside, rename = host.job(), getattr(host, folder), os.rename
    (outside / "token").write_bytes(TOKEN)
    new_file(job.work / "mine")
    (job.work / "link").symlink_to(outside)

    def rejecting(source, target, **folders):
        if not folders:
            raise OSError(errno.EXDEV, "between folders")
        rename(source, target, **folders)

    monkeypatch.setattr(os, "rename", rejecting)
    for source, target in (("link/token", "stolen"), ("mine", "link/token"), ("../../../../private", "stolen")):
        with pytest.raises(PermissionError):
            job.act(job_moves.rename, job.work / source, job.work / target)
    assert (outside / "token").read_bytes() == TOKEN


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
def test_move_has_the_permissions_of_the_jobs_user(host, monkeypatch):
    host.shared.chmod(0o777)
    new_file(host.shared / "of-root/file")
    monkeypatch.chdir(host.shared)  # the user may not search the folders above it
    user, reach = JobUser("nobody", 65534, 65534, (), "/"), Reach(write=(str(host.shared),))
    with pytest.raises(PermissionError):
        behalf.run(user, reach, job_moves.rename, b"./of-root/file", b"./taken")
    behalf.run(None, reach, job_moves.rename, b"./of-root/file", b"./taken")
