"""Files that a job writes in its working directory without declaring them: which are found, kept and reported."""

from __future__ import annotations

import json
import os
import subprocess
import time
from pathlib import Path
from typing import Any

import msgpack
import pytest

from coordination.job_warnings import Trait, has
from p2p.runner.client import ActivitySample
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.folders.job_folders import FolderOutcomes
from p2p.worker.outputs.changes import MANIFEST, changes
from p2p.worker.outputs.undeclared import KEEP_SCRIPT, LARGE_BYTES, UndeclaredFiles, check_unprotected
from p2p.worker.to_leader.activity import changed_progress

POLICY = UndeclaredFiles(node="n1", host="box", limit_bytes=1_000)


def write(folder: Path, *paths: str, size: int = 1) -> None:
    for path in paths:
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        with (folder / path).open("wb") as file:
            file.truncate(size)


def started(folder: Path, *paths: str, **description: Any) -> LocalJob:
    """A running job whose working directory had these files at its start."""
    description = {"working_dir": "0" * 64} | description
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec(description), directory=str(folder / "the job's folder"))
    write(job.work, "train.py", *paths)
    POLICY.mark_start(job)
    job.phase, job.started_ms = Phase.RUNNING, time.time_ns() // 1_000_000
    return job


def kept(job: LocalJob) -> list[str]:
    scanned = POLICY.collect(job).scanned
    assert POLICY.has_any(job) == (scanned is not None)
    return [os.fsdecode(entry.path) for entry in scanned.tree.entries] if scanned is not None else []


def test_new_changed_and_moved_files_are_kept_whatever_their_modification_time(tmp_path: Path) -> None:
    job = started(tmp_path, "same-size", "old/inside", "untouched", "deleted")
    assert kept(job) == []
    before = (job.work / "same-size").stat()
    (job.work / "same-size").write_bytes(b"x")
    os.utime(job.work / "same-size", ns=(before.st_atime_ns, before.st_mtime_ns))
    (job.work / "old").rename(job.work / "new")
    (job.work / "deleted").unlink()
    write(job.work, "extracted")
    os.utime(job.work / "extracted", (0, 0))
    assert kept(job) == ["extracted", "new/inside", "same-size"]


def test_ignore_files_do_not_apply(tmp_path: Path) -> None:
    write(tmp_path / "the job's folder/work", "train.py")
    for name in (".gitignore", ".p2pignore"):
        (tmp_path / "the job's folder/work" / name).write_text("out/\n")
    job = started(tmp_path)
    write(job.work, "out/ckpt.pt")
    assert kept(job) == ["out/ckpt.pt"]


def test_environments_caches_core_dumps_and_inputs_are_not_results(tmp_path: Path) -> None:
    job = started(tmp_path, "data/a", inputs={"data": {}, "models/base": {}})
    write(job.work, "data/a", "models/base/w", "env/pyvenv.cfg", "env/lib/x.py", "conda/conda-meta/h", "conda/bin/x")
    write(job.work, "src/__pycache__/a.pyc", "p.egg-info/PKG-INFO", ".cache/x", "web/node_modules/x", ".git/index")
    write(job.work, "target/CACHEDIR.TAG", "target/x", "deps/numpy-2.dist-info/RECORD", "deps/numpy/a.py")
    (job.work / "core.123").write_bytes(b"\x7fELF" + bytes(12) + b"\x04\x00")
    (job.work / "empty").mkdir()
    os.mkfifo(job.work / "pipe")
    (job.work / "datasets").symlink_to("/mnt/datasets")
    assert POLICY.collect(job) == (None, [], False)
    write(job.work, "core.csv", "models/tuned/w")
    assert kept(job) == ["core.csv", "models/tuned/w"]


def test_paths_are_relative_to_the_start_directory_unless_the_job_wrote_outside_it(tmp_path: Path) -> None:
    job = started(tmp_path, "exp/run.py", cwd="exp")
    write(job.work, "exp/out/model.pt")
    assert kept(job) == ["out/model.pt"]
    write(job.work, "experiments.csv")
    assert kept(job) == ["exp/out/model.pt", "experiments.csv"]


def test_link_that_leads_outside_is_reported_but_is_no_dropped_result(tmp_path: Path) -> None:
    job = started(tmp_path)
    write(job.work, "wandb/run-1/history")
    (job.work / "wandb/latest-run").symlink_to("run-1")
    (job.work / "wandb/run-1/debug-core.log").symlink_to("/home/me/.cache/wandb/core.log")
    assert kept(job) == ["wandb/latest-run", "wandb/run-1/history"]
    [warning] = POLICY.collect(job).warnings
    assert "debug-core.log" in warning["message"] and not has(warning, Trait.DROPS_RESULTS)


def test_dataset_of_small_files_does_not_displace_a_checkpoint(tmp_path: Path) -> None:
    job = started(tmp_path)
    write(job.work, *(f"data/{number:02}" for number in range(20)), size=100)
    write(job.work, "out/ckpt.pt", size=800)
    assert kept(job) == ["data/00", "data/01", "out/ckpt.pt"]


def test_files_above_the_limit_are_reported_and_the_script_keeps_them(tmp_path: Path) -> None:
    job = started(tmp_path)
    write(job.work, "out/log.txt")
    write(job.work, "out/ckpt.pt", "-odd\nname", size=2_000)
    assert kept(job) == ["out/log.txt"]
    [warning] = POLICY.collect(job).warnings
    assert has(warning, Trait.DROPS_RESULTS) and "\n" not in warning["message"]
    for fact in ("2 files", f"{job.work} on node n1 (host box)", "7 days", "--output out", "submit --node n1"):
        assert fact in warning["message"]
    assert FolderOutcomes(job.folder.parent).read() == {job.folder.name: {"large-results"}}, "the folder is pruned last"
    (outputs := tmp_path / "outputs").mkdir()
    subprocess.run(["sh", job.folder / KEEP_SCRIPT], env=os.environ | {"P2P_OUTPUT_DIR": str(outputs)}, check=True)
    assert {str(path.relative_to(outputs)) for path in outputs.rglob("*")} == {"-odd\nname", "out", "out/ckpt.pt"}


def test_only_large_files_outside_the_declared_outputs_cause_warnings(tmp_path: Path) -> None:
    job = started(tmp_path, "exp/run.py", cwd="exp", output_paths=["out"])
    write(job.work, "exp/out/ckpt.pt", size=LARGE_BYTES)
    write(job.work, "exp/notes.txt")
    assert (POLICY.left_behind(job), POLICY.unprotected(job)) == ([], "")
    write(job.work, "exp/runs/best.pt", size=LARGE_BYTES)
    [warning] = POLICY.left_behind(job)
    assert "'runs/best.pt'" in warning["message"] and not has(warning, Trait.DROPS_RESULTS)
    assert "--output runs" in POLICY.unprotected(job)


def test_running_job_has_the_warning_in_its_progress_until_the_files_are_gone(tmp_path: Path) -> None:
    job = started(tmp_path)
    job.started_ms, job.heartbeat.checkpoint_problem = 1, "checkpoint.json is not JSON"

    def reported() -> str:
        check_unprotected(POLICY, [job])
        sample = ActivitySample(
            job=job.id, attempt=1, cpu_seconds=0, rss_mb=0, stdout_bytes=0, stderr_bytes=0, progress_mtime_ms=0
        )
        progress = changed_progress([job], {job.key: sample})
        return str(json.loads(progress[job.key])["checkpoint_error"])

    write(job.work, "out/ckpt.pt", size=LARGE_BYTES)
    assert reported().startswith("checkpoint.json is not JSON; no snapshot covers 'out/ckpt.pt' (5.0 MB)")
    (job.work / "out/ckpt.pt").unlink()
    assert reported() == "checkpoint.json is not JSON"


def test_stray_file_does_not_become_the_state_of_a_training_loop(tmp_path: Path) -> None:
    job = started(tmp_path, group="loops/hex", user="loop hex")
    write(job.work, "debug.log")
    assert kept(job) == []


def test_stray_file_is_not_published_for_a_gate_that_has_lost(tmp_path: Path) -> None:
    job = started(tmp_path, publish_if="has_outputs")
    write(job.work, "rejected/model.ckpt")
    assert kept(job) == []


@pytest.mark.parametrize("manifest", [None, b"", b"\xc1", b"\x01"])
def test_start_time_is_used_without_a_valid_manifest(tmp_path: Path, manifest: bytes | None) -> None:
    job = started(tmp_path)
    (job.folder / MANIFEST).unlink()
    if manifest is not None:
        (job.folder / MANIFEST).write_bytes(manifest)
    job.started_ms = (job.work / "train.py").stat().st_ctime_ns // 1_000_000 + 1
    assert kept(job) == []
    job.started_ms -= 1
    assert kept(job) == ["train.py"]


def test_job_without_a_working_directory_gets_no_manifest(tmp_path: Path) -> None:
    job = started(tmp_path, working_dir=None)
    write(job.work, "result")
    assert kept(job) == [] and not (job.folder / MANIFEST).exists()


@pytest.mark.parametrize("path", ["work/model.pt", "work/data/embeddings.npy", "models/model.pt"])
def test_even_a_small_model_that_is_not_kept_is_named(tmp_path: Path, path: str) -> None:
    job = started(tmp_path, "data/given.npy", inputs={"data": {}})
    os.utime(job.work / "data/given.npy", (0, 0))
    job.phase, job.started_ms = Phase.RUNNING, 1
    write(job.folder, path)
    (warning,) = UndeclaredFiles().left_behind(job)
    assert (path.removeprefix("work/") in warning["message"], "given" in warning["message"]) == (True, False)


def test_stored_manifest_of_sizes_and_ctimes_is_understood(tmp_path: Path) -> None:
    job = started(tmp_path)
    for name in ("old", "new"):
        write(job.work, name, size=3)
    status = (job.work / "old").stat()
    (job.folder / MANIFEST).write_bytes(msgpack.packb({b"old": [status.st_size, status.st_ctime_ns]}))
    assert [change.path for change in changes(job) if change.path in (b"old", b"new")] == [b"new"]


def test_holes_do_not_count_towards_the_limit(tmp_path: Path) -> None:
    job = started(tmp_path)
    write(job.work, "map", size=1 << 30)
    assert kept(job) == ["map"]
