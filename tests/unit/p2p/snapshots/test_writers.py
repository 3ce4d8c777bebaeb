"""Which files a job writes to, and which of its processes do, with real processes."""

from __future__ import annotations

import json
import mmap
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from p2p.runner.linux import processes
from p2p.runner.linux.processes import children, mark_of, name_of, read_stat
from p2p.snapshots import writers
from p2p.snapshots.instant import PauseChoice
from p2p.snapshots.writers import JobWriters
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.snapshots import possible_writers
from p2p.worker.snapshots.possible_writers import PossibleWriters
from tests.support.nodes import wait_until
from tests.support.pauses import local_pauser
from tests.unit.p2p.snapshots.attempt import Attempt

HOLDS_FILES = """
files = [open(name, mode) for name, mode in (("model.pt", "wb"), ("notes", "a"), ("config", "r"), ("../other", "w"))]
print(flush=True)
input()
"""
WRITES_WHEN_ASKED = """
import os
print(flush=True)
while input():
    with open("model.pt", "wb") as file:
        file.write(b"1")
        os.fsync(file.fileno())
    print(flush=True)
"""
RUNS_WHEN_ASKED = "while print(flush=True) or input(): pass"
OUTLIVES_ITS_MAIN_THREAD = """
import ctypes, mmap, threading
table = mmap.mmap((file := open("table", "r+b")).fileno(), 0)
threading.Thread(target=input).start()
print(flush=True)
ctypes.CDLL(None).pthread_exit(0)
"""
HAS_A_CHILD = "import subprocess; child = subprocess.Popen(['cat']); print(flush=True); child.wait()"
INSPECTS_ANOTHER_USER = """
import sys
from p2p.snapshots.writers import inspecting, open_for_writing
with inspecting(int(sys.argv[1]), None):
    print(*(descriptor.shown.decode() for descriptor in open_for_writing(int(sys.argv[1]))))
"""
ASKS_FOR_HIDDEN_MAPS = """
import subprocess, sys
from p2p.runner.linux.processes import read_stat
from p2p.snapshots.writers import JobWriters
for dumpable in (1, 0):
    program = f"import ctypes, sys; ctypes.CDLL(None).prctl(4, {dumpable}); print(flush=True); sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        print(bool(JobWriters(lambda: [read_stat(process.pid)._replace(cpu_seconds=1)]).hiding_maps()))
"""
# Becomes a subreaper as the runner does, and starts a job whose daemons have these variables.
RUNNER = """
import json, subprocess, sys
from p2p.runner.linux.processes import adopt_orphans
adopt_orphans()
job = subprocess.Popen(["cat"], start_new_session=True)
daemon = ["/bin/sh", "-c", "exec 3<&0; /bin/cat <&3 >/dev/null & echo $!"]
pids = [int(subprocess.check_output(daemon, env=env, start_new_session=True)) for env in json.loads(sys.argv[1])]
print(job.pid, *pids, flush=True)
job.wait()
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
    assert found == ({b"declared/out/a b\nc": {os.getpid()}} if access == mmap.ACCESS_WRITE else {})


def test_file_that_is_mapped_under_another_name_is_found(tmp_path):
    attempt = Attempt(tmp_path)
    attempt.write("table", b"1")
    os.link(attempt.out / "table", tmp_path / "live")
    with (tmp_path / "live").open("r+b") as file, mmap.mmap(file.fileno(), 0):
        (tmp_path / "live").unlink()
        found = JobWriters(lambda: [read_stat(os.getpid())]).mapped_files(attempt.places.list())
    assert found == {b"declared/out/table": {os.getpid()}}


def test_shared_memory_with_the_inode_of_a_file_is_not_that_file(tmp_path):
    attempt = Attempt(tmp_path)
    attempt.write("table", b"1")
    with tempfile.TemporaryFile(dir="/dev/shm") as memory:
        memory.truncate(1)
        inode = os.fstat(memory.fileno()).st_ino
        listing = {path: stamp._replace(inode=inode) for path, stamp in attempt.places.list().items()}
        with mmap.mmap(memory.fileno(), 0):
            assert not JobWriters(lambda: [read_stat(os.getpid())]).mapped_files(listing)


def test_process_that_is_not_dumpable_hides_its_maps():
    unprivileged = ["setpriv", "--bounding-set", "-sys_ptrace,-sys_admin,-perfmon"] if os.geteuid() == 0 else []
    assert subprocess.check_output([*unprivileged, sys.executable, "-c", ASKS_FOR_HIDDEN_MAPS]) == b"False\nTrue\n"


def test_file_that_is_only_read_is_not_open_for_writing_where_every_link_is_writable(job, monkeypatch):
    """As in gVisor."""
    attempt, process = job
    monkeypatch.setattr(writers, "stat", SimpleNamespace(S_IWUSR=0o777))
    assert b"declared/out/config" not in JobWriters(lambda: [read_stat(process.pid)]).open_files(attempt.places)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can run a process as another user")
def test_root_without_the_capability_to_trace_sees_the_files_of_another_user(tmp_path):
    """As in a container."""
    with (tmp_path / "model.pt").open("wb") as file:
        as_nobody = {"user": 65534, "group": 65534, "cwd": "/", "pass_fds": [file.fileno()]}
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, **as_nobody) as process:
            process.stdin.write(b"\n")
            process.stdin.flush()
            process.stdout.readline()
            command = ["setpriv", "--bounding-set", "-sys_ptrace", sys.executable, "-c", INSPECTS_ANOTHER_USER]
            assert file.name in subprocess.check_output([*command, str(process.pid)], text=True).split()


def test_pauses_widen_from_the_holders_of_the_files_and_never_reach_a_process_that_waits(tmp_path):
    attempt = Attempt(tmp_path)
    attempt.write("train.log", b"")
    with ExitStack() as stack:
        log = stack.enter_context((attempt.out / "train.log").open("ab"))
        holder, launcher = (stack.enter_context(started(RUNS_WHEN_ASKED, stderr=log)) for _ in range(2))
        writer = stack.enter_context(started(WRITES_WHEN_ASKED, cwd=attempt.out))
        runner, foreign = (stack.enter_context(started(RUNS_WHEN_ASKED)) for _ in range(2))
        processes = (holder, launcher, writer, runner, foreign)
        for process in processes:
            stack.callback(process.kill)
        wait_until(lambda: "pipe" in Path(f"/proc/{launcher.pid}/wchan").read_text())
        choice = PauseChoice(
            JobWriters(
                lambda: [read_stat(process.pid) for process in processes],
                may_be_foreign=lambda pid: pid == foreign.pid,
            )
        )
        choice.start_observing()
        for process in (holder, writer, runner, foreign):
            process.stdin.write(b"1\n")
            process.stdin.flush()
            process.stdout.readline()
            wait_until(lambda pid=process.pid: "pipe" in Path(f"/proc/{pid}/wchan").read_text())
        chosen = []
        for _ in range(4):
            chosen.append({process.pid for process in choice.processes(attempt.places.list())})
            choice.widen()
    assert chosen[0] == {holder.pid}
    assert chosen[1] <= {holder.pid, writer.pid}  # tmpfs counts no written bytes
    assert chosen[2] == chosen[3] == {holder.pid, writer.pid, runner.pid}


def test_map_of_a_process_whose_main_thread_has_exited_is_found(tmp_path):
    attempt = Attempt(tmp_path)
    attempt.write("table", b"1")
    with started(OUTLIVES_ITS_MAIN_THREAD, cwd=attempt.out) as process:
        wait_until(lambda: not read_stat(process.pid).alive)
        found = JobWriters(lambda: [read_stat(process.pid)]).mapped_files(attempt.places.list())
        process.kill()
    assert found == {b"declared/out/table": {process.pid}}


def test_child_that_was_created_after_the_choice_is_paused_with_its_parent(tmp_path):
    job = Attempt(tmp_path).job
    with started(HAS_A_CHILD) as parent:
        (child,) = children(parent.pid)
        for known, expected in (([parent.pid, child], {parent.pid}), ([parent.pid], {parent.pid, child})):
            with local_pauser(job).paused([read_stat(parent.pid)], known) as pause:
                assert pause.pids == expected


def test_daemon_is_a_possible_writer_unless_it_names_another_running_job(tmp_path):
    job, other = (LocalJob(id=name, attempt=1, spec=ClaimedSpec({}), directory=str(tmp_path)) for name in "ab")
    variables = [{}, *({"P2P_JOB_ID": name, "P2P_ATTEMPT": "1", "P2P_JOB_DIR": "/"} for name in "cb")]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", RUNNER, json.dumps(variables)], **pipes) as runner:
        job.pid, without_variables, with_wrong_ones, of_other_job = map(int, runner.stdout.readline().split())
        other.pid = os.getpid()
        wait_until(lambda: name_of(of_other_job) == "cat" and mark_of(of_other_job))
        candidates = PossibleWriters(job, lambda: [job, other], lambda: runner.pid)
        found = {process.pid: candidates.may_be_foreign(process.pid) for process in candidates.find()}
    assert found == {job.pid: False, without_variables: True, with_wrong_ones: True}


@pytest.mark.parametrize("is_overlooked", [False, True], ids=["steady", "overlooked once"])
def test_all_processes_of_the_machine_are_read_only_if_the_lists_of_children_change(
    tmp_path, monkeypatch, is_overlooked
):
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({}), directory=str(tmp_path))
    scans, scan, listed = [], processes.scan, processes.children_of_all_threads
    omissions = [set()] * is_overlooked
    monkeypatch.setattr(processes, "scan", lambda: scans.append(1) or scan())
    monkeypatch.setattr(processes, "children_of_all_threads", lambda pid: omissions.pop() if omissions else listed(pid))
    with started(HAS_A_CHILD) as parent:
        job.pid = parent.pid
        monkeypatch.setattr(possible_writers, "_children", lambda parents: {parent.pid})
        found = {process.pid for process in PossibleWriters(job, lambda: [job], os.getpid).find()}
        assert found == {parent.pid, *children(parent.pid)} and len(found) == 2
    assert bool(scans) == (is_overlooked or not processes.lists_children())
