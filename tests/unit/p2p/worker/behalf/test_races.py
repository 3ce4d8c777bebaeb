"""A job swaps a folder for a link between the node's look at a path and its use of that path."""

from __future__ import annotations

import os
import subprocess
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from p2p.features.experiments import metric_files
from p2p.features.experiments.metrics.collector import MetricCollector
from p2p.features.experiments.metrics.patterns import Matcher
from p2p.filestore.storing.store import Store
from p2p.job_folder import folder_paths
from p2p.job_folder.folder_scan import Stamp
from p2p.runner.confinement import behalf
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.snapshots.restore import BORROWED_FILE, Restore, RestoreSource, lay_out, read_borrowed
from p2p.snapshots.restored import Contents
from p2p.snapshots.storing.into_store import Capture
from p2p.snapshots.storing.mirror import MirrorCopier
from p2p.transfer.sending.scan import scan
from p2p.worker.folders.job_folders import JobFolders
from p2p.worker.folders.overlays import OverlayMount
from p2p.worker.hooks import Denied
from p2p.worker.inputs import copies
from p2p.worker.lifecycle import preparing
from p2p.worker.outputs import undeclared
from p2p.worker.outputs.changes import ChangedPath
from p2p.worker.snapshots import same_path
from p2p.worker.workspace import input_notes
from tests.support.warning_texts import text_of
from tests.unit.p2p.worker.behalf.host import TOKEN


def stored(host, files):
    store, source = Store(host.folder / "node/store"), host.folder / "source"
    for name, data in files.items():
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_bytes(data)
    scanned = scan(source)
    store.add(scanned.tree, scanned.files, link=False)
    return store, scanned.tree


def test_only_the_work_is_restricted_and_it_can_call_the_node(confining):
    job, token = confining.job(), confining.private / "token"
    for path in (token, Path("/proc/self/environ")):
        with pytest.raises(PermissionError):
            job.act(path.read_bytes)
    assert job.act(behalf.by_node, token.read_bytes) == TOKEN
    assert job.act(lambda: job.act(token.read_bytes, reads=confining.private)) == TOKEN
    assert token.read_bytes() == TOKEN


@pytest.mark.parametrize("has_ended", [False, True])
@pytest.mark.parametrize("memory_files", [0, 1])
def test_snapshot_reads_nothing_through_a_link_that_appeared_during_the_scan(
    host, has_ended, memory_files, monkeypatch
):
    monkeypatch.setattr("p2p.snapshots.storing.into_store.MEMORY_FILES", memory_files)
    job = host.job()
    (job.outputs_folder / "sub").mkdir()
    host.swap(job.outputs_folder / "sub")
    places, status = SnapshotPlaces(job), os.lstat(host.private / "token")
    listing = {b"outputs/sub/token": Stamp.of(status)}  # as a scan during a swap finds it
    capture = Capture(places, Store(host.folder / "node/store"), lambda size: None)
    with capture.of(listing) as files:
        mirror = capture.mirror
        if has_ended:
            capture.link(files)
        else:
            job.act(MirrorCopier(mirror, capture.sources(files)).copy_resting, listing, writes=mirror.folder.path())
        staged = [path.read_bytes() for path in (*files.staging.iterdir(), *mirror.folder.path().iterdir())]
        assert [*staged, *files.contents.values()] == [TOKEN] * (not host.confines)
        assert bool(files.skipped) == host.confines


def test_restore_writes_nothing_through_a_link_in_a_shared_folder(host, monkeypatch):
    job, (store, tree) = (
        host.job(cwd=str(host.shared), output_paths=["out"]),
        stored(host, {"declared/out/key": b"mine"}),
    )
    write = Restore._write

    def swap_and_write(self, *arguments):
        behalf.by_node(host.swap, host.shared / "out")
        write(self, *arguments)

    monkeypatch.setattr(Restore, "_write", swap_and_write)
    source = RestoreSource({0: tree.root})
    with suppress(PermissionError):
        lay_out(store, None, job, source, ())
    assert (host.private / "key").exists() != host.confines


def test_metrics_are_not_read_through_a_link(host):
    job = host.job()
    for folder in (job.outputs_folder / "logs", host.private):
        folder.mkdir(exist_ok=True)
        (folder / "metrics.csv").write_text("step,loss\n1,0.5\n")
    collector = MetricCollector(job, Matcher())
    collector.add_files(metric_files.find(job))
    host.swap(job.outputs_folder / "logs")
    collector.read(float("inf"), final=True)
    assert ("loss" in collector.extents()) != host.confines


def test_reused_copy_moves_no_file_through_a_link(host, monkeypatch):
    monkeypatch.setattr(copies, "REUSED_BYTES", 0)
    (store, tree), first, second = stored(host, {"sub/token": b"mine"}), host.job(1), host.job(2)
    reused, unchanged = copies.InputCopies(store, host.jobs, set), copies._unchanged

    def swapping(copy):
        for found in unchanged(copy):
            behalf.by_node(host.swap, first.work / "data/sub")
            yield found

    monkeypatch.setattr(copies, "_unchanged", swapping)
    for job in (first, second):
        job.act(reused.place, tree, job.work / "data", job.folder.name, threading.Event(), job.confined_user)
    assert (second.work / "data/sub/token").read_bytes() == (b"mine" if host.confines else TOKEN)


@pytest.mark.parametrize("files", [{"sub/a": b"1"}, {"a": b"1"}])
def test_copy_passes_only_to_jobs_of_its_user(host, monkeypatch, files):
    """The first job could keep its file open, and change it under the next."""
    monkeypatch.setattr(copies, "REUSED_BYTES", 0)
    (store, tree), inodes = stored(host, files), []
    reused = copies.InputCopies(store, host.jobs, set)
    for attempt, user in enumerate(("ann", "bob", "ann")):
        job = host.job(attempt, user)
        job.act(reused.place, tree, job.work / "data", job.folder.name, threading.Event(), job.confined_user)
        inodes.append((job.work / "data" / next(iter(files))).stat().st_ino)
        for name in reused._idle():
            reused._park(name)
    assert (inodes[0] == inodes[1], inodes[0] == inodes[2]) == (not host.confines, True)


def test_node_neither_follows_links_nor_waits_for_pipes_in_the_jobs_folder(confining):
    job = confining.job()
    for name in (input_notes.FILE, BORROWED_FILE, undeclared.KEEP_SCRIPT):
        os.mkfifo(job.folder / name)
    (job.folder / undeclared.KEEP_LIST).symlink_to(confining.private / "token")
    undeclared._write_keep_script(job, job.work, [ChangedPath(b"name", 1, is_link=False)])
    assert (input_notes.read(job.folder), read_borrowed(job)) == (([], {}), {})
    assert (confining.private / "token").read_bytes() == TOKEN


def test_job_cannot_choose_the_earlier_paths_of_its_folder(host):
    job, forged = host.job(), f"{host.private}/a.1"
    (job.folder / folder_paths.FILE).write_text(forged)
    assert job.seen_paths() == [job.directory if host.confines else forged]


@pytest.mark.parametrize("path", ["rw/x/a.1", "tmp/a.1", "node/jobs/b.1/a.1", "node/homes/bob/a.1", "python3.1"])
def test_folder_is_not_shown_at_a_path_that_a_job_can_redirect(host, path):
    job, earlier = host.job(2, checkpoint={"at": path}, env={"P2P_INPUT_MODE": "copy"}), host.folder / path
    warning = text_of(same_path.arrange(job, Contents(own_paths=[str(earlier)]), is_alone=True))
    assert (earlier.exists(), "a confined job gets no mount" in warning) == (not host.confines, host.confines)


def test_mount_point_that_a_link_leads_out_of_the_folder_is_refused(confining):
    job = confining.job()
    (job.work / ".venv").symlink_to(confining.private)
    job.launch.mounts.append(OverlayMount("/lower", str(job.work / ".venv"), str(job.folder / "mounts/0")))
    with pytest.raises(Denied, match=r"'work/\.venv' is needed for a mount"):
        preparing.check_mounts(job)


def test_deeply_nested_folders_stop_neither_the_result_nor_the_clean_up(confining):
    job = confining.job(working_dir="root")
    job.started_ms = 0
    subprocess.run(["mkdir", "-p", "d/" * 1_100], cwd=job.folder, check=True)
    try:
        assert not undeclared.UndeclaredFiles().has_any(job)
        assert JobFolders(confining.jobs).make_room((), 1 << 60) == 1
        assert not job.folder.exists()
    finally:
        subprocess.run(["rm", "-rf", job.folder], check=True)
