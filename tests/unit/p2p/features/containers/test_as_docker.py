"""The parts of ``docker run``'s behaviour that need no engine."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest

from coordination.jobs.job import JobSpec
from coordination.jobs.values import output_paths
from coordination.scheduling.fit import Offer
from p2p.features.containers import job_copies
from p2p.features.containers.applied import AppliedImage
from p2p.job_folder import image_layout
from p2p.runner.containers import entry_points, mount_points
from p2p.runner.linux.processes import read_stat
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.snapshots.writers import JobWriters, _on_host
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob

SCRIPTS = {
    "activate": 'source /opt/conda/bin/activate\nif [ $# = 0 ]; then exec bash; else exec "$@"; fi',
    "drop": 'chown -R app /data\nexec gosu "$APP" "${cmd[@]}"',
    "serve": '# exec "$@"\necho "$@"\nexec python serve.py "$@"',
}


@pytest.mark.parametrize(
    ("launcher", "program"),
    [
        ("tini -g -- ./activate", ""),
        ("/bin/bash -e drop", "python train.py"),
        ("conda run --no-capture-output -n test", "python"),
        ("""bash -lc '. env/bin/activate && exec "$@"' --""", ""),
        ("dumb-init", "serve --port 80"),
        ("", "/bin/sh -c 'python train.py'"),
        ("", "bash -l -c"),
        ("", "uv"),
    ],
)
def test_entry_point_is_split_into_launcher_and_program(tmp_path: Path, launcher: str, program: str) -> None:
    for name, text in SCRIPTS.items():
        (tmp_path / name).write_text(f"#!/usr/bin/env bash\n{text}\n")
        (tmp_path / name).chmod(0o755)
    expected = shlex.split(launcher), shlex.split(program)
    assert entry_points.split([*expected[0], *expected[1]], str(tmp_path), str(tmp_path)) == expected


@pytest.mark.parametrize(
    ("more", "words"),
    [
        ({"image": None}, "there is none"),
        ({"image_mode": "plain"}, "needs a command"),
        ({"cwd": "~/a"}, "~ is not expanded"),
        ({"outputs": "/model.pt"}, "a file directly in /"),
        ({"outputs": "/usr"}, "holds the image's software"),
        ({"outputs": "/out/*.pt"}, "is a pattern"),
        ({"outputs": "/out/../etc"}, "without .."),
        ({"inputs": {"/proc/a": "a"}}, "belongs to the container engine"),
        ({"image_mode": "plain", "command": ["a"], "inputs": {"/data": "a"}}, "not a path inside"),
    ],
)
def test_job_whose_files_would_be_lost_is_rejected(more: dict, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        JobSpec.model_validate({"image": "a", "image_mode": "docker", **more})


@pytest.mark.parametrize("other", [".", "out/a"])
def test_outputs_that_would_overlap_in_the_result_are_rejected(other: str) -> None:
    with pytest.raises(ValueError, match="would overlap"):
        output_paths.resolve([other, "/out"], cwd=None, inputs=(), members=None)


@pytest.fixture
def job(tmp_path: Path) -> LocalJob:
    """It keeps all that it writes in /app, where the image has code, a checkpoint and a virtual environment."""
    for name in ("train.py", "lib/model.py", "ckpt/last.pt", "env/pyvenv.cfg"):
        (file := tmp_path / "cached" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text("image")
    allocations = Allocations("n", Offer(node="n"), tmp_path, 9)
    job = allocations.add({"id": "a", "attempt": 1, "image": "a", "cwd": "/app", "output_paths": ["."]})
    job_copies.settle(job, "/app", ())
    job_copies.make(job, {"/app": tmp_path / "cached"}, AppliedImage(), ())
    return job


def test_files_of_the_image_become_outputs_only_when_they_change(job: LocalJob, tmp_path: Path) -> None:
    (job.work / "ckpt/last.pt").write_text("trained")
    adopted = LocalJob(
        id="a", attempt=1, spec=ClaimedSpec({"cwd": "/app", "output_paths": ["."]}), directory=job.directory
    )
    image_layout.recall(adopted.spec, job.directory)
    assert (
        [*SnapshotPlaces(job).list()]
        == [*SnapshotPlaces(adopted).list()]
        == [b"declared/ckpt", b"declared/ckpt/last.pt"]
    )
    assert (tmp_path / "cached/ckpt/last.pt").read_text() == "image"
    assert (job.work / "env/pyvenv.cfg").samefile(tmp_path / "cached/env/pyvenv.cfg")


def test_save_in_progress_is_seen_under_its_path_in_the_image(job: LocalJob) -> None:
    with (job.work / "ckpt/last.pt").open("w") as file:
        assert JobWriters(lambda: [read_stat(os.getpid())]).open_files(SnapshotPlaces(job)) == {
            b"declared/ckpt/last.pt": False
        }
        descriptor, folder = f"/proc/self/fd/{file.fileno()}", os.fsencode(job.folder)
        assert _on_host(b"/app/ckpt/last.pt", descriptor, folder, SnapshotPlaces(job).is_in_image) == os.fsencode(
            file.name
        )


@pytest.mark.skipif(os.geteuid() != 0, reason="only root runs jobs as another user")
def test_job_user_cannot_replace_the_source_of_a_mount(tmp_path: Path) -> None:
    (tmp_path / "work").mkdir()
    (tmp_path / "link").symlink_to("work")
    os.chown(tmp_path, 4321, 4321)
    with mount_points.pinned([(f"{tmp_path}/work", "/app")], str(tmp_path), 4321):
        assert (tmp_path.stat().st_uid, tmp_path.stat().st_mode & 0o777) == (0, 0o750)
    assert not mount_points.are_made(os.getpid(), [(f"{tmp_path}/work", "/app")], str(tmp_path))
    for source in ("link", "link/a"):
        with pytest.raises(OSError), mount_points.pinned([(f"{tmp_path}/{source}", "/app")], str(tmp_path), 4321):
            pass
    assert (tmp_path.stat().st_uid, tmp_path.stat().st_mode & 0o777) == (4321, 0o700)
