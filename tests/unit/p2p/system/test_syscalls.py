"""`p2p.system.syscalls` and its callers behave alike whether the system calls work, fail or are missing."""

from __future__ import annotations

import ctypes
import errno
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from coordination.shared_log import LogEnd, WrittenEvents
from p2p.api.server import file_body
from p2p.filestore.storing import flush
from p2p.runner.linux import processes
from p2p.system import syscalls
from p2p.system.syscalls import ProcessHandle, first_ready
from tests.support.nodes import wait_until
from tests.support.patience import HUNG

MISSING_FROM_CONDA = (
    "os.pidfd_open",
    "signal.pidfd_send_signal",
    "os.copy_file_range",
    "os.memfd_create",
    "os.RWF_NOWAIT",
)


def failing_libc(code: int) -> SimpleNamespace:
    def fail(*_: object) -> int:
        ctypes.set_errno(code)
        return -1

    return SimpleNamespace(syscall=fail, copy_file_range=fail, preadv2=fail, syncfs=fail)


LIBRARIES = {
    "working": syscalls._libc,
    "ENOSYS": failing_libc(errno.ENOSYS),
    "EPERM": failing_libc(errno.EPERM),
    "old-libc": SimpleNamespace(syscall=syscalls._libc.syscall),
}


@pytest.fixture(autouse=True, params=LIBRARIES)
def host(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in MISSING_FROM_CONDA:
        monkeypatch.delattr(name, raising=False)
    monkeypatch.setattr(syscalls, "_libc", LIBRARIES[request.param])


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    """A process that exits when its standard input is closed."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        yield process


def test_signal_is_delivered_and_exit_is_seen_without_reaping(child):
    with ProcessHandle(child.pid) as process:
        assert not process.wait(0.01)
        process.send_signal(signal.SIGTERM)
        assert process.wait(HUNG)
    assert child.wait() == -signal.SIGTERM


def test_reaped_process_cannot_be_opened_or_signalled(child):
    with ProcessHandle(child.pid) as process:
        child.communicate()
        assert process.wait()
        with pytest.raises(ProcessLookupError):
            process.send_signal(signal.SIGTERM)
    with pytest.raises(ProcessLookupError):
        ProcessHandle(child.pid)


def test_later_process_with_the_same_pid_is_not_signalled(child, monkeypatch):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as earlier, ProcessHandle(earlier.pid) as process:
        earlier.communicate()
        process.pid = child.pid
        monkeypatch.setattr(syscalls, "_start_and_liveness", lambda _: (b"later", True))
        with pytest.raises(ProcessLookupError):
            process.send_signal(signal.SIGKILL)
    child.communicate()
    assert child.returncode == 0


def test_signal_is_delivered_when_only_pidfd_send_signal_is_blocked(child, monkeypatch):
    with ProcessHandle(child.pid) as process:
        monkeypatch.setattr(syscalls, "_libc", LIBRARIES["EPERM"])
        process.send_signal(signal.SIGTERM)
    assert child.wait(HUNG) == -signal.SIGTERM


def test_process_has_not_exited_while_a_thread_outlives_its_main_thread():
    code = "import ctypes, os, threading\n"
    code += "threading.Thread(target=lambda: (os.read(0, 1), os._exit(0))).start()\n"
    code += "ctypes.CDLL(None).pthread_exit(None)"
    with (
        subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE) as job,
        ProcessHandle(job.pid) as process,
    ):
        wait_until(lambda: processes.read_stat(job.pid).state == "Z")
        assert not process.has_exited()
        job.stdin.close()
        assert process.wait(HUNG)


def test_first_ready_prefers_the_earlier_source(child):
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb"), ProcessHandle(child.pid) as process:
        assert first_ready([process, reading], 0) is None
        os.close(writing)
        assert first_ready([process, reading]) == reading
        child.communicate()
        assert first_ready([process, reading]) is process
        assert first_ready([reading, process]) == reading


def test_runner_signals_a_process_only_if_its_start_time_matches(child):
    start = processes.read_stat(child.pid).start
    assert not processes.signal_exactly(child.pid, start + 1, signal.SIGKILL)
    assert processes.signal_exactly(child.pid, start, signal.SIGTERM)
    assert child.wait(HUNG) == -signal.SIGTERM


def test_bytes_beyond_the_end_of_a_file_are_not_cached(tmp_path: Path):
    (tmp_path / "file").write_bytes(b"x")
    with (tmp_path / "file").open("rb") as file:
        assert not file_body._is_cached(file.fileno(), 1, 1)


def test_all_file_systems_are_flushed_only_without_syncfs(tmp_path: Path, monkeypatch):
    flushed = []
    monkeypatch.setattr(os, "sync", lambda: flushed.append(True))
    monkeypatch.setattr(flush, "unwritten_bytes", lambda: 0)
    flush.sync_all([tmp_path] * (flush.MOST_ONE_BY_ONE + 1), tmp_path)
    assert bool(flushed) == (syscalls._libc is not LIBRARIES["working"])


def test_failed_flush_is_reported(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(syscalls, "_libc", failing_libc(errno.EIO))
    monkeypatch.setattr(flush, "unwritten_bytes", lambda: 0)
    with pytest.raises(OSError, match=f"Input/output error: '{tmp_path}'"):
        flush.sync_all([tmp_path] * (flush.MOST_ONE_BY_ONE + 1), tmp_path)


def test_shared_log_works_when_its_record_cannot_be_created(tmp_path: Path):
    written = WrittenEvents(tmp_path / "missing/events.log")
    with written.turn():
        assert written.complete_size(LogEnd(1, 10)) == 10
        written.record(LogEnd(1, 10), 5)
    written.close()
