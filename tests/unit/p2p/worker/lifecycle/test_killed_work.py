"""Which of the processes that a job leaves behind make it fail."""

from __future__ import annotations

import socket
import subprocess
from contextlib import ExitStack, suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from p2p.runner.client import AttemptReport
from p2p.runner.leftovers import record, watch
from p2p.runner.leftovers.watch import Leftovers, descendants_of
from p2p.runner.linux.processes import read_stat
from p2p.runner.masking import Mask
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.lifecycle.results import killed_work, result_of
from tests.support.nodes import wait_until

REPORT = AttemptReport("job", 1, "exited", started_ms=1, exit_code=0, reason="exit", error="it left a process")


class Scene:
    """Shells that an attempt has left behind. Each runs one line at a time, and the watch looks after each line."""

    def __init__(self, folder, stack):
        self.job, self._stack = LocalJob(id="job", attempt=1, spec=ClaimedSpec({}), directory=str(folder)), stack
        self.job.outputs_folder.mkdir()
        for name in ("model.pt", "usage"):
            (self.job.outputs_folder / name).write_text("epoch 1\n")
        self.leftovers, self.shells = Leftovers(str(folder), 0.0, Mask(())), []

    def shell(self, name="train", pass_fds=()):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0, "pass_fds": pass_fds}
        shell = self._stack.enter_context(subprocess.Popen(["sh", "-s", name], cwd=self.job.outputs_folder, **pipes))
        self._stack.callback(shell.kill)
        self.shells.append(shell)
        self.run(shell, ":")
        return shell

    def run(self, shell, line):
        shell.stdin.write(f"{line}; echo\n".encode())
        shell.stdout.readline()
        wait_until(lambda: read_stat(shell.pid).state == "S", every=0.002)
        return self.look()

    def look(self):
        return self.leftovers.look(descendants_of([shell.pid for shell in self.shells if shell.poll() is None]))

    def verdict(self):
        self.leftovers.limit_seconds = 0.0
        assert self.look() is None
        return killed_work(self.job, REPORT)


@pytest.fixture
def scene(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "QUIET_SECONDS", 1e6)
    monkeypatch.setattr(watch, "LEAST_LIMIT_SECONDS", 1e6)
    monkeypatch.setattr(watch, "MOST_LIMIT_SECONDS", 1e6)
    with ExitStack() as stack:
        yield Scene(tmp_path, stack)


@pytest.mark.parametrize(
    ("lines", "file"),
    [
        (["echo 2 > step-2.pt"], "step-2.pt"),
        (["echo epoch 2 > model.pt"], "model.pt"),
        (["echo epoch 10 > model.pt", "echo epoch 100 > model.pt"], "model.pt"),
        (["echo epoch 22 > new; mv new model.pt"], "model.pt"),
        (["echo 1 >> answers.csv", "echo 2 >> answers.csv"], "answers.csv"),
        ([r"printf '\1\n' >> model.pt", r"printf '\2\n' >> model.pt"], "model.pt"),
        ([":"], None),
        (["echo 1 >> usage", "echo 2 >> usage"], None),
        (["echo 1 >> gpu", "echo 2 >> gpu"], None),
        (["echo started > server.log; echo $$ > server.pid"], None),
        (["echo 1 > ../scratch"], None),
    ],
    ids=[
        "creates",
        "rewrites",
        "rewrites longer",
        "replaces",
        "new table",
        "binary",
        "idle",
        "appends",
        "new log",
        "server",
        "not kept",
    ],
)
def test_process_that_creates_or_rewrites_a_kept_file_fails_the_job(scene, lines, file):
    shell = scene.shell()
    for line in lines:
        scene.run(shell, line)
    expected = f"'sh -s train' was still writing '$P2P_OUTPUT_DIR/{file}'" if file else ""
    assert scene.verdict().partition(" in the background")[0] == expected


def test_finished_copy_does_not_count_against_a_monitor(scene):
    monitor, copy = scene.shell("monitor"), scene.shell("copy")
    scene.run(monitor, "echo 1 >> usage")
    scene.run(copy, "cp model.pt final.pt")
    copy.communicate(b"exit\n")
    scene.run(monitor, "echo 2 >> usage")
    assert scene.verdict() == ""


def test_process_that_computes_fails_the_job_without_a_retry(scene):
    shell = scene.shell()
    shell.stdin.write(b"echo; while :; do :; done\n")
    shell.stdout.readline()
    for _ in range(watch.RECENT_LOOKS):
        scene.look()
    assert scene.verdict().startswith("'sh -s train' was still working")
    result = result_of(
        SimpleNamespace(node="n", smallest_gpu_mb=lambda job: 0, folder_outcomes=Mock()), REPORT, scene.job
    )
    assert (result.ok, result.retryable, result.cause) == (False, False, "incomplete_result")
    assert "still working" in result.error


def test_process_that_slowly_reads_through_a_file_fails_the_job(scene):
    (scene.job.folder / "rows").write_text("1\n2\n3\n")
    shell = scene.shell()
    for line in ("exec 3< ../rows", "read row <&3"):
        scene.run(shell, line)
    assert scene.verdict().startswith("'sh -s train' was still working")


@pytest.mark.parametrize("is_sending", [True, False])
def test_process_with_unsent_data_fails_the_job(scene, is_sending):
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as upload:
        upload.setblocking(False)
        with suppress(BlockingIOError):
            while is_sending:
                upload.send(bytes(1 << 20))
        scene.shell(pass_fds=[upload.fileno()])
        assert ("still working" in scene.verdict()) == is_sending


def test_wait_lasts_while_a_process_that_has_saved_sleeps(scene, monkeypatch):
    scene.run(scene.shell(), "echo epoch 2 > model.pt")
    monkeypatch.setattr(watch, "QUIET_SECONDS", 0.0)
    assert None not in [scene.look() for _ in range(3)]


@pytest.mark.parametrize("text", [None, "{", "[[1]]", "7"])
def test_missing_or_invalid_record_fails_nothing(scene, text):
    if text is not None:
        (scene.job.folder / record.FILE).write_text(text)
    assert killed_work(scene.job, REPORT) == ""
