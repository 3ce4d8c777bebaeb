"""Open files and pauses, with real processes."""

from __future__ import annotations

import mmap
import os
import subprocess
import sys

import pytest

from p2p.runner.linux.processes import read_stat
from p2p.worker.snapshots.writers import JobWriters
from tests.support.nodes import wait_until
from tests.unit.p2p.worker.snapshots.attempt import Attempt

HOLDS_FILES = """
files = [open(name, mode) for name, mode in (("model.pt", "wb"), ("notes", "a"), ("config", "r"), ("../other", "w"))]
print(flush=True)
input()
"""
PAUSES = """
import sys
from p2p.runner.linux.processes import read_stat
from p2p.worker.snapshots.writers import JobWriters
with JobWriters(lambda: [read_stat(sys.argv[1])]).paused():
    print(flush=True)
    input()
"""


def started(program, *arguments, **options):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    process = subprocess.Popen([sys.executable, "-c", program, *arguments], **pipes, **options)
    process.stdout.readline()
    return process


@pytest.fixture
def job(tmp_path):
    attempt = Attempt(tmp_path)
    attempt.write("config", b"")
    with started(HOLDS_FILES, cwd=attempt.out) as process:
        yield attempt, process
        process.kill()


def test_files_that_are_open_for_writing_are_found(job):
    attempt, process = job
    found = JobWriters(lambda: [read_stat(process.pid)]).open_files(attempt.places)
    assert found == {b"declared/out/model.pt": False, b"declared/out/notes": True}


@pytest.mark.parametrize("access", [mmap.ACCESS_WRITE, mmap.ACCESS_READ, mmap.ACCESS_COPY])
def test_file_counts_as_mapped_if_writes_reach_it(tmp_path, access):
    attempt = Attempt(tmp_path)
    for name in ("a b\nc", "other/a b\nc"):
        attempt.write(name, b"1")
    with (attempt.out / "a b\nc").open("r+b") as file, mmap.mmap(file.fileno(), 0, access=access):
        found = JobWriters(lambda: [read_stat(os.getpid())]).mapped_files(attempt.places.list())
    assert found == ({b"declared/out/a b\nc"} if access == mmap.ACCESS_WRITE else set())


def test_a_paused_job_continues_when_its_node_dies(job):
    _, process = job
    with started(PAUSES, str(process.pid)) as node:
        wait_until(lambda: read_stat(process.pid).state == "T")
        node.kill()
    wait_until(lambda: read_stat(process.pid).state != "T")
