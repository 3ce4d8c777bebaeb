"""Hosts with links, late mounts and shared sockets, and the temporary folder, where mounts confine jobs."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from p2p.worker.confinement import gaps, homes, layout, paths
from p2p.worker.launch import confined_launches
from p2p.worker.outputs import denials
from p2p.worker.outputs.changes import strays
from p2p.worker.outputs.outside_search import Search
from tests.support.platforms.programs import lack
from tests.unit.p2p.worker.confinement.test_like_unconfined import confined, outcomes

pytestmark = pytest.mark.system


@contextmanager
def waiting(worker, *command, name="waiting"):
    """Yields a function that lets the confined command run, and returns its result."""
    job = worker.job(name)
    job.make_folder()
    os.mkfifo(go := f"{job.directory}/go")
    words = ["sh", "-c", 'echo ready; read _ < go; exec "$@"', "sh", *command]
    argv, env = confined_launches.beside(job, words, worker.specs.environment_of(job, "/"), job.directory)
    with subprocess.Popen(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        assert process.stdout.readline() == "ready\n"

        def finish():
            Path(go).write_text("\n")
            return process.stdout.read(), process.wait()

        try:
            yield finish
        finally:
            process.kill()


@contextmanager
def mounted(*words):
    if os.getuid():
        lack("only root can mount")
    subprocess.run(["mount", *words], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", words[-1]], check=True)


@pytest.mark.parametrize("abi", [1])
def test_disk_that_is_mounted_later_in_a_read_only_folder_is_read_only(new_worker, abi):
    (data := new_worker.top / "data").mkdir()
    with mounted("--make-shared", "-t", "tmpfs", "none", data):  # systemd makes all mounts shared
        (data / "disk").mkdir()
        worker = new_worker(abi=abi, shared_paths=[str(data)])
        script = f"echo > {data}/disk/new; echo > {data}/disk/set"
        with waiting(worker, "sh", "-c", script) as finish, mounted("-t", "tmpfs", "none", data / "disk"):
            (data / "disk/set").write_text("rows")
            finish()
            assert {file.name: file.read_text() for file in (data / "disk").iterdir()} == {"set": "rows"}


@pytest.mark.parametrize("abi", [1, 4])
def test_job_that_cleans_tmp_leaves_another_job_its_tmpdir(new_worker, abi):
    worker = new_worker(abi=abi)
    with waiting(worker, "mktemp") as finish:
        confined(worker, "sh", "-c", 'test -z "$TMPDIR" || rm -rf "$TMPDIR"')
        assert finish()[1] == 0


@pytest.mark.parametrize("abi", [1, 4])
@pytest.mark.parametrize("script", ["find $T -name a | grep a", "tar cf - $T | tar t | grep /a$", "cp -rL $T copy"])
def test_tmpdir_is_a_folder(new_worker, abi, script):
    done = confined(new_worker(abi=abi), "sh", "-ec", f"T=${{TMPDIR:-/tmp}}; echo > $T/a; {script}")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("abi", [1, 4])
def test_many_links_beside_a_shared_folder_do_not_stop_builds(new_worker, abi):
    (data := new_worker.top / "datasets/imagenet").mkdir(parents=True)
    for number in range(1000):
        (data.parent / f"shard-{number:05}.tar").symlink_to(f"/mnt/{'deep/' * 20}{number}")
    assert confined(new_worker(abi=abi, shared_paths=[str(data)]), "true").returncode == 0


@pytest.mark.parametrize("abi", [1, 4])
def test_failure_names_the_target_of_a_link_in_a_closed_folder(new_worker, abi):
    top = new_worker.top
    for name in ("disk/data", "project", "shared"):
        (top / name).mkdir(parents=True)
    (top / "disk/data/set").write_text("rows")
    (top / "project/data").symlink_to(top / "disk/data")
    worker = new_worker(abi=abi, shared_paths=[f"{top}/disk/data"])
    done = confined(worker, "cat", f"{top}/project/data/set")
    assert f"use '{top}/disk/data/set'" in denials.explain(worker.job(), done.stderr)


@pytest.mark.parametrize("abi", [1, 4])
def test_weights_in_tmpdir_are_found(new_worker, abi):
    worker = new_worker(abi=abi)
    job = worker.job(command=["sh", "-c", "echo weights > ${TMPDIR:-/tmp}/model.pt"])
    job.started_ms = int(time.time() * 1000)
    assert confined(worker, *job.spec.command).returncode == 0
    found = Search(job, int(time.time() * 1000) + 1000).files([], is_alone=True)
    assert [Path(entry.path).name for entry in found] == ["model.pt"]


@pytest.mark.parametrize("abi", [1, 4])
def test_shared_file_and_symlinked_data_folder(new_worker, abi):
    top = new_worker.top
    (top / "disk/node").mkdir(parents=True)
    (top / "node").symlink_to("disk/node")
    (top / "files").mkdir()
    for name in ("read", "write"):
        (top / "files" / name).write_text("rows")
    worker = new_worker(abi=abi, shared_paths=[f"{top}/files/read", f"{top}/files/write:rw"])
    steps = [
        ["read", f"{top}/files/read"],
        ["write", f"{top}/files/write"],
        ["write", "{tmp}/a"],
        ["write", "{home}/a"],
    ]
    assert outcomes(worker, steps) == ["rows", None, None, None]


@pytest.mark.parametrize("abi", [1, 4])
@pytest.mark.parametrize("suffix", ["", ":rw"])
def test_known_way_out_in_a_shared_folder_raises_the_alert(new_worker, monkeypatch, abi, suffix):
    (folder := new_worker.top / "tmp/tmux-0").mkdir(parents=True)
    monkeypatch.setattr(gaps, "_SOCKETS", {"tmux": (f"{folder}/*",)})
    with socket.create_server(f"{folder}/default", family=socket.AF_UNIX):
        worker = new_worker(abi=abi, shared_paths=[f"{folder.parent}{suffix}"])
        assert outcomes(worker, [["connect", f"{folder}/default"]]) == [None] and worker.site.ways_out == ["tmux"]


@pytest.mark.parametrize("abi", [1, 4])
def test_job_cannot_redirect_a_shared_link_into_a_writable_folder(new_worker, abi):
    top = new_worker.top
    for name in ("scratch/data", "closed"):
        (top / name).mkdir(parents=True)
    (top / "closed/key").write_text("private")
    (top / "data").symlink_to("scratch/data")
    worker = new_worker(abi=abi, shared_paths=[f"{top}/scratch:rw", f"{top}/data"])
    assert (
        confined(worker, "sh", "-ec", f"rmdir {top}/scratch/data; ln -s ../closed {top}/scratch/data").returncode == 0
    )
    worker.site.refresh()
    assert outcomes(worker, [["read", f"{top}/closed/key"]]) != ["private"]


def test_large_temporary_folder_is_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(homes, "LARGE_SHARE", 0)
    (folder := tmp_path / f"{homes.temporary_prefix()}ann").mkdir()
    (folder / "left").write_text("rows")
    assert "a member's /tmp" in homes.too_large(tmp_path)[0]


@pytest.mark.parametrize("abi", [1, 4])
def test_cache_in_tmpdir_is_not_a_stray_result(new_worker, abi):
    worker, fields = new_worker(abi=abi), {"working_dir": {"tree": "0" * 64}}
    job = worker.job(**fields)
    job.started_ms = int(time.time() * 1000) - 1000
    script = "cd ${TMPDIR:-/tmp}; mkdir torchinductor_ann; echo code > torchinductor_ann/kernel.py"
    assert confined(worker, "sh", "-ec", script, **fields).returncode == 0
    assert job.spec.has_work_folder and list(strays(job)) == []


def test_temporary_folders_of_earlier_boots_are_deleted(tmp_path):
    current = tmp_path / f"{homes.temporary_prefix()}ann"
    for folder in (current, tmp_path / f"{homes.TEMPORARY}earlier-ann"):
        (folder / "cache").mkdir(parents=True)
    homes.caches(tmp_path, list)
    assert list(tmp_path.iterdir()) == [current]


@pytest.mark.parametrize("abi", [1, 4])
def test_running_job_reads_a_replaced_resolv_conf(new_worker, monkeypatch, abi):
    (folder := new_worker.top / "run/NetworkManager").mkdir(parents=True)
    for name in ("old", "new"):
        (folder / name).write_text(name)
    (resolver := new_worker.top / "resolv.conf").symlink_to(folder / "old")
    monkeypatch.setattr(paths, "RUN", folder.parent)
    monkeypatch.setattr(paths, "RESOLVER", resolver)
    with waiting(new_worker(abi=abi), "cat", f"{folder}/old") as finish:
        (folder / "new").replace(folder / "old")
        assert finish() == ("new", 0)


def test_mount_point_of_a_covered_disk_is_an_empty_folder(new_worker, monkeypatch):
    (point := new_worker.top / "boot/efi").mkdir(parents=True)
    (point / "file").touch()
    monkeypatch.setattr(layout, "disks", lambda: [str(point)])
    assert confined(new_worker(abi=4), "sh", "-c", f"test -d {point} -a ! -e {point}/file").returncode == 0


@pytest.mark.parametrize(("abi", "owner"), [(1, "bob"), (2, "bob"), (2, "ann")])
def test_job_cannot_truncate_a_file_of_a_job_that_starts_later(new_worker, abi, owner):
    """It could if its folder and its home were on one mount, because a later folder there cannot be covered."""
    worker = new_worker(abi=abi)
    later = worker.job("later", user=owner)
    model = later.folder / "model"
    with waiting(worker, sys.executable, "-c", f"import os; os.truncate('{model}', 0)") as finish:
        later.make_folder()
        model.write_text("weights")
        output, _ = finish()
    assert model.read_text() == "weights" and "FileNotFoundError" in output


def test_socket_path_that_is_too_long_gets_advice(new_worker):
    assert "without resolving it" in denials.explain(new_worker(abi=2).job(), "OSError: AF_UNIX path too long")
