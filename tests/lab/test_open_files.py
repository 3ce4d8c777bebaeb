"""Programs that always have a file open or mapped share one power cut. Each survives ``kill -9``, so it must keep most
of its work, and finish with the result of an undisturbed run.

To print the figures: ``scripts/test -n 0 -s tests/lab/test_open_files.py``.
"""

from __future__ import annotations

import hashlib
import shutil
import sqlite3
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.lab import images, packages, training
from tests.lab.lab import eventually
from tests.lab.users import ran_confined

pytestmark = pytest.mark.campaign("power-cuts")

SOURCES = {file.name: file.read_text() for file in Path(__file__).with_name("streaming_programs").glob("*.py")}
GAMES = 2_000  # 100 MB, and so many that no program finishes before the cut
GAMES_BEFORE_CUT = 1_200  # 300 s, which is well over twice the deadline of a snapshot of 100 MB
VARIABLES = (f"GAMES={GAMES}", "OMP_NUM_THREADS=1")


@dataclass(frozen=True)
class Writer:
    name: str
    arguments: str  # of Python
    environment: Callable[[], str]
    is_confined: bool = False  # whether a member submits it, and not the admin
    is_in_image: bool = False
    is_gang: bool = False


WRITERS = (
    Writer("sqlite-in-image", "to_sqlite.py", packages.shard_writers, is_in_image=True),
    Writer("sqlite", "to_sqlite.py", packages.shard_writers, is_confined=True),
    Writer("parquet", "to_parquet.py", packages.shard_writers, is_confined=True),
    Writer("webdataset", "to_webdataset.py", packages.shard_writers),
    Writer("mapped-tensor", "to_mapped_tensor.py", packages.frameworks, is_confined=True),
    # A file in append mode counts as a log, which never delays a snapshot. Any other open file may be a save.
    Writer("gang-with-one-file", f"from_ranks.py {GAMES} ab", packages.frameworks, is_gang=True),
    Writer("gang-with-shards", "from_ranks.py 50 wb", packages.frameworks, is_confined=True, is_gang=True),
)
each_writer = pytest.mark.parametrize("writer", WRITERS, ids=lambda writer: writer.name)


class WriterJob(training.Job):
    def __init__(self, lab, writer):
        self.games_at_cut = 0
        project = training.new_project(lab.member if writer.is_confined else lab.laptop, writer.name, SOURCES)
        python = f"{writer.environment()}/bin/python"
        options = ["--cpus 0.4", *(f"--env {variable}" for variable in VARIABLES)]
        if writer.is_gang:
            options.append("--nodes 2 --torchrun")
        else:
            options.append("--not-node box-3")
        if writer.is_in_image:
            python = "python"
            project.run(f"ln -s {images.link_homes(lab)} home")
            options.append(f"--image {images.publish_bare_python(lab)} --env HOME=home")
        submit = f"p2pctl submit --working-dir . --output out -- {python} {writer.arguments}"
        super().__init__(lab, project, submit, " ".join(options))


@pytest.fixture(scope="module")
def jobs(shared_lab):
    """The jobs move from ``box-1`` to ``box-2``. Each gang has its other rank on ``box-3``."""
    lab, doomed, started = shared_lab, shared_lab["box-1"], {}
    for writer in WRITERS:
        writer.environment()  # before the first job starts, because an installation takes minutes
    training.slow_down(lab)
    lab.use(lab["box-3"])
    with ExitStack() as cleanup:
        cleanup.callback(lab.revive)
        lab.laptop.run("p2pctl nodes cordon box-2")
        cleanup.callback(lab.laptop.run, "p2pctl nodes uncordon box-2")
        for writer in WRITERS:
            started[writer] = WriterJob(lab, writer)
            cleanup.callback(lab.laptop.attempt, f"p2pctl cancel {started[writer].id}")
            if writer.is_in_image:  # the others would get far ahead while the host pulls the image
                started[writer].wait_for_step(doomed)
        for games in range(0, GAMES_BEFORE_CUT + 1, 100):  # in stages, each far shorter than the limit of a wait
            for job in started.values():
                job.wait_for_step(doomed, games)

        lab.laptop.run("p2pctl nodes uncordon box-2")
        for job in started.values():
            job.games_at_cut = job.steps(doomed)[-1]
            job.expect_retry()
        doomed.cut_power()
        yield started
    eventually(lambda: not images.containers(lab))


@each_writer
def test_program_keeps_most_of_its_work(shared_lab, jobs, writer):
    job = jobs[writer]
    kept = job.wait_for_step(shared_lab["box-2"])
    print(f"{writer.name}: kept {kept} of {job.games_at_cut} games")
    assert kept > job.games_at_cut / 2, job.record()


@each_writer
def test_program_completes_with_the_result_of_an_undisturbed_run(shared_lab, jobs, writer):
    job = jobs[writer]
    fetched = job.finish()
    expected = result(run_undisturbed(shared_lab, writer))
    assert expected and result(fetched) == expected
    record = job.record()
    assert (record["warnings"], ran_confined(record)) == ([], writer.is_confined), record


def run_undisturbed(lab, writer):
    launcher = f"{' '.join(VARIABLES)} {writer.environment()}/bin/python"
    if writer.is_gang:
        launcher += " -m torch.distributed.run --nproc-per-node 2 --master-addr 127.0.0.1"
    return training.undisturbed(lab, writer.name, SOURCES, f"{launcher} {writer.arguments}")


def result(folder):
    out = folder.path("out")
    return {str(file.relative_to(out)): digest(file) for file in out.rglob("*") if file.is_file()}


def digest(file):
    """Equal databases may differ in their bytes, so their rows are compared."""
    if file.suffix != ".db":
        return hashlib.sha256(file.read_bytes()).hexdigest()
    with tempfile.TemporaryDirectory() as folder:
        copy = shutil.copy(file, folder)  # SQLite resolves links, which would lead out of the lab's machine
        with closing(sqlite3.connect(copy)) as database:
            assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            rows = database.execute("SELECT number, replays, moves FROM games ORDER BY number")
            return [(number, replays, hashlib.sha256(moves).hexdigest()) for number, replays, moves in rows]
