"""How versions enter and leave the folder of a followed window. This process plays the job."""

import mmap
import os
from contextlib import ExitStack

import pytest

from p2p.features.versions.following import LINGER_SECONDS, LONGEST_LOAD_SECONDS, WindowFolder
from p2p.runner.linux.processes import read_stat
from p2p.snapshots.writers import JobWriters
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob


def window(tmp_path, **given):
    spec = ClaimedSpec({"inputs": {"models": {"name": "net", "choice": "last1", **given}}})
    job = LocalJob(id="a", attempt=1, spec=spec, directory=str(tmp_path))
    folder = WindowFolder(job, "models", JobWriters(lambda: [read_stat(os.getpid())]))
    folder.versions()
    return folder


def deliver(folder, version, mtime=1_000):
    staged = folder.clear_staging() / f"{version:08d}"
    staged.mkdir()
    for later, name in enumerate(("config", "weights")):
        (staged / name).write_text(name)
        os.utime(staged / name, (mtime + later, mtime + later))
    folder.add(version)


def present(tmp_path):
    return sorted(int(path.name) for path in (tmp_path / "work/models").iterdir())


def read(path):
    """Independently of the file system's options."""
    os.utime(path, ns=(path.stat().st_ctime_ns + 10**12, path.stat().st_mtime_ns))


@pytest.fixture
def folder(tmp_path):
    made = window(tmp_path, window=[])
    deliver(made, 1)
    deliver(made, 2)
    made.remove_old([1], 0)
    return made


def test_unused_version_leaves_soon_and_a_restarted_node_finds_the_rest(folder, tmp_path):
    assert present(tmp_path) == [1, 2]
    folder.remove_old([1], LINGER_SECONDS)
    assert present(tmp_path) == [2] and folder.versions() == window(tmp_path).versions() == {2}


@pytest.mark.parametrize("is_mapped", [False, True])
def test_version_stays_while_a_file_is_open_or_mapped(folder, tmp_path, is_mapped):
    with ExitStack() as using:
        file = using.enter_context((tmp_path / "work/models/00000001/weights").open("rb"))
        if is_mapped:
            using.enter_context(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ))
            file.close()
        folder.remove_old([1], 2 * LONGEST_LOAD_SECONDS)
        assert present(tmp_path) == [1, 2]
    folder.remove_old([1], 3 * LONGEST_LOAD_SECONDS)
    assert present(tmp_path) == [2]


@pytest.mark.parametrize("then", ["00000001/weights", "00000002/config"])
def test_version_that_is_read_in_part_stays_until_the_job_moves_on(folder, tmp_path, then):
    read(tmp_path / "work/models/00000001/config")
    folder.remove_old([1], LONGEST_LOAD_SECONDS - 1)
    assert present(tmp_path) == [1, 2]
    read(tmp_path / "work/models" / then)
    folder.remove_old([1], LONGEST_LOAD_SECONDS - 1)
    assert present(tmp_path) == [2]


def test_later_version_has_later_times(folder, tmp_path):
    deliver(folder, 3, mtime=5)
    deliver(folder, 4, mtime=9_000)
    times = [path.stat().st_mtime for path in sorted(tmp_path.glob("work/models/*/*"))]
    assert times == pytest.approx([1_000, 1_001, 1_002, 1_002, 1_003, 1_003, 9_000, 9_001], abs=0.001)
    assert times == sorted(set(times))
