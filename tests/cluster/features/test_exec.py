"""``p2pctl jobs exec`` on a real node. `tests/lab/test_shells.py` reaches jobs through other nodes and tunnels."""

from __future__ import annotations

import hashlib
import os
import signal
import subprocess
from collections.abc import Iterator

import psutil
import pytest

from tests.support import cli
from tests.support.cli import begin, p2pctl
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.processes import words_of
from tests.support.terminals import OnTerminal


@pytest.fixture(scope="module")
def box(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with NodeProcess(tmp_path_factory.mktemp("node"), ["--no-populate"], {"queue": {"lease_seconds": 600}}) as node:
        yield node


def start(node: NodeProcess, script: str = "exec sleep 1000", memory_mb: int = 0, **more: object) -> str:
    requires = {"cpus": 0, "memory_mb": memory_mb}
    job = node.submit(command=["sh", "-c", script], requires=requires, max_attempts=1, **more)
    node.wait_for(job, "running")
    return job


@pytest.fixture(scope="module")
def job(box: NodeProcess) -> str:
    return start(box, "exec env -i sleep 1000", env={"MINE": "é x"})


def test_command_has_the_jobs_variables_and_directory_after_a_restart_of_the_node(box: NodeProcess, job: str) -> None:
    box.kill()
    box.start()
    script = 'echo "$MINE $P2P_JOB_ID"; [ "$(pwd)" = "$P2P_JOB_DIR" ] && cat; echo bad >&2; exit 7'
    said = p2pctl("jobs", "exec", job, "--", "sh", "-c", script, via=box, stdin="piped\n")
    assert (said.code, said.out, said.err) == (7, f"é x {job}\npiped\n", "bad\n")
    assert f"ENTER /jobs/{job}" in p2pctl("cluster", "audit", via=box).out


def test_binary_data_passes_both_ways_unchanged(box: NodeProcess, job: str) -> None:
    data = os.urandom(8 << 20)
    process = begin("jobs", "exec", job, "--", "cat", via=box, stdin=subprocess.PIPE)
    out, err = process.communicate(data, HUNG)
    assert (process.returncode, err, hashlib.sha256(out).digest()) == (0, b"", hashlib.sha256(data).digest())


def test_command_that_reads_no_input_still_returns_all_its_output(box: NodeProcess, job: str) -> None:
    with open("/dev/zero", "rb") as endless:  # noqa: PTH123
        process = begin("jobs", "exec", job, "--", "seq", "200000", via=box, stdin=endless)
        assert process.communicate(timeout=HUNG)[0].split() == [b"%d" % number for number in range(1, 200_001)]


def test_failures_are_explained(box: NodeProcess, job: str) -> None:
    p2pctl("jobs", "exec", job, "--", "no-such-program", via=box).refused(
        127, "cannot run 'no-such-program' in the job"
    )
    p2pctl("jobs", "exec", job, "--rank", "1", "--", "true", via=box).refused(1, "no rank 1")
    box.wait_for(finished := box.submit(command=["true"], requires={"cpus": 0}), "completed")
    p2pctl("jobs", "exec", finished, "--", "true", via=box).refused(1, "is completed")


def test_terminal_is_resized_interrupted_and_restored(box: NodeProcess, job: str) -> None:
    words = cli.command(["jobs", "exec", job, "--", "env", "PS1=ready$", "sh"])
    with OnTerminal(words, cwd=ROOT, env=cli.environment(box), width=91, height=17) as screen:
        wait_until(lambda: "ready$" in screen.raw)
        screen.press("stty size\r")
        wait_until(lambda: "17 91" in screen.raw)
        screen.resize(120, 40)
        screen.press("until [ \"$(stty size)\" = '40 120' ]; do :; done; sh -c 'echo sle''\"\"eping; exec sleep 999'\r")
        wait_until(lambda: "sleeping" in screen.raw)
        screen.clear()
        screen.press("\x03")
        wait_until(lambda: "ready$" in screen.raw)
        screen.press("exit $?\r")
        assert screen.end() == 130
        assert screen.has_first_modes


def test_interrupt_reaches_a_command_without_a_terminal_and_a_lost_client_hangs_up(box: NodeProcess, job: str) -> None:
    for number, code in ((signal.SIGINT, 130), (signal.SIGKILL, -9)):
        with begin(
            "jobs", "exec", job, "--", "sh", "-c", "echo $$; exec sleep 999", via=box, stdin=subprocess.PIPE
        ) as process:
            pid = int(process.stdout.readline())
            process.send_signal(number)
            assert process.wait(HUNG) == code
        wait_until(lambda pid=pid: words_of(pid) == b"")


def test_everything_that_was_started_ends_with_the_job(box: NodeProcess) -> None:
    job = start(box, "until [ -e done ]; do sleep 0.05; done", grace_seconds=1)
    daemon = "trap '' TERM HUP; env -i setsid sleep 999 > /dev/null 2>&1 & echo $!"
    stubborn = psutil.Process(int(p2pctl("jobs", "exec", job, "--", "sh", "-c", daemon, via=box).out))
    assert stubborn.is_running()
    said = p2pctl("jobs", "exec", job, "--", "sh", "-c", "touch done; exec sleep 999", via=box)
    assert said.code == 143
    assert "the job has ended" in said.err
    assert box.wait_for(job, "completed", "failed")["state"] == "completed"
    wait_until(lambda: words_of(stubborn.pid) == b"")


def test_command_counts_towards_the_memory_limit(box: NodeProcess) -> None:
    job = start(box, memory_mb=100)
    p2pctl(
        "jobs", "exec", job, "--", "p2p-python", "-c", "import signal; x = b'x' * (300 << 20); signal.pause()", via=box
    )
    assert "memory limit" in box.wait_for(job, "failed")["error"]
