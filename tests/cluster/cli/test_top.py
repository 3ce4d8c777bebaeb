"""``p2pctl cluster top`` on a real terminal, against real nodes: its display, its keys and how it exits."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.cli import Said
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT, NodeProcess, node_offering, wait_until
from tests.support.ports import free_port
from tests.support.terminals import OnTerminal

GPUS = [{"model": "NVIDIA H100", "memory_mb": 80_000, "memory_used_mb": 20_000, "utilization": 40.0} for _ in range(2)]
REPORTS = (
    "import json,os,pathlib,time\nprint('the first line of its log', flush=True)\n"
    "pathlib.Path(os.environ['P2P_JOB_DIR'], 'progress.json').write_text(json.dumps({'step': 3, 'of': 12}))\n"
    "time.sleep(600)\n"
)
Top = Callable[..., OnTerminal]


def environment() -> dict[str, str]:
    env = {
        k: v for k, v in os.environ.items() if not k.startswith(("P2P_", "RINGRIFT_")) and k not in ("COLUMNS", "LINES")
    }
    return {**env, "LANG": "C.UTF-8"}


@pytest.fixture
def top() -> Iterator[Top]:
    """A function that starts `top` on a terminal. It is stopped at teardown."""
    started: list[OnTerminal] = []

    def start(url: str, *flags: str, width: int = 120, height: int = 30) -> OnTerminal:
        command = [sys.executable, "-m", "p2p", "cluster", "top", "--url", url, "--interval", "0.3", *flags]
        started.append(OnTerminal(command, width=width, height=height, cwd=ROOT, env=environment()))
        return started[-1]

    yield start
    for terminal in started:
        terminal.__exit__()


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node with two GPUs."""
    with node_offering(tmp_path_factory.mktemp("top"), {"cpus": 8, "memory_mb": 8_000, "gpus": GPUS}) as node:
        yield node


@pytest.fixture
def node(shared_node: NodeProcess) -> NodeProcess:
    """The same node, with an empty queue."""
    assert shared_node.request("POST", "/work_queue/clear", {"include_running": True})[0] == 200
    wait_until(lambda: shared_node.status()["peers"]["n1"]["running_jobs"] == 0)
    return shared_node


def running(node: NodeProcess, name: str) -> str:
    job = node.submit(name=name, command=[sys.executable, "-c", REPORTS], requires={"gpus": 1})
    node.wait_for(job, "running")
    return job


def test_top_shows_the_cluster_and_responds_to_keys(node: NodeProcess, top: Top) -> None:
    job = running(node, "a long training")
    seen = top(node.url)
    seen.wait_for("n1 leads term", "voters 1/1", "running 1", "2 H100", "a long training", "step 3 of 12", "40%")
    seen.press("s")
    seen.wait_for("by jobs")
    seen.press("\t\r")
    seen.wait_for(f"job {job}", "the first line of its log", "attempt:")
    seen.press("q")
    seen.wait_for("nodes (1")
    seen.press("\t\r")
    seen.wait_for("node n1", "NVIDIA H100", "80000 MB")
    seen.press("\x1b")
    seen.wait_for("nodes (1", gone="80000 MB")
    seen.press("p")
    seen.wait_for("paused")
    seen.press("p")
    seen.wait_for("nodes (1", gone="paused")
    seen.press("?")
    seen.wait_for("pause or resume refreshing")
    seen.press("xff")
    seen.wait_for("pending jobs (0")
    seen.press("q")
    assert seen.end() == 0
    assert seen.restored
    assert "Traceback" not in seen.raw


def test_job_is_cancelled_only_after_confirmation(node: NodeProcess, top: Top) -> None:
    job = running(node, "to be cancelled")
    seen = top(node.url)
    seen.wait_for("to be cancelled")
    seen.press("\tc")
    seen.wait_for(f"cancel {job}? y: yes")
    seen.press("n")
    seen.wait_for("q quit", gone="y: yes")
    assert node.job(job)["state"] == "running"
    seen.press("c")
    seen.wait_for(f"cancel {job}? y: yes")
    seen.press("y")
    seen.wait_for(f"{job} is cancelled")
    assert node.wait_for(job, "cancelled")["state"] == "cancelled"
    seen.wait_for("unfinished jobs (0")
    seen.press("q")
    assert seen.end() == 0


def test_last_frame_is_shown_with_its_age_when_the_node_dies(node: NodeProcess, top: Top) -> None:
    running(node, "the last job")
    seen = top(node.url)
    seen.wait_for("the last job")
    node.kill()
    seen.wait_for("NO RESPONSE, ", "s old", "the last job", "showing the last data received")
    seen.press("\t")
    seen.wait_for("▶unfinished jobs")  # keys work while the node is down
    node.start()
    seen.wait_for("the last job", gone="NO RESPONSE")
    seen.press("q")
    assert seen.end() == 0
    assert seen.restored


def test_frozen_node_does_not_block_keys(node: NodeProcess, top: Top) -> None:
    seen = top(node.url)
    seen.wait_for("n1 leads")
    node.freeze()
    try:
        seen.wait_for("NO RESPONSE")
        seen.press("q")
        assert seen.end() == 0  # while the node is still frozen
        assert seen.restored
    finally:
        node.thaw()


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGHUP, 129), (signal.SIGINT, 130)])
def test_terminal_is_restored_after_a_signal(node: NodeProcess, top: Top, number: int, code: int) -> None:
    seen = top(node.url)
    seen.wait_for("n1 leads")
    seen.process.send_signal(number)
    assert seen.end() == code
    assert seen.restored
    assert "Traceback" not in seen.raw


def test_top_can_be_suspended_and_resumed(node: NodeProcess, top: Top) -> None:
    seen = top(node.url)
    seen.wait_for("n1 leads")

    def state() -> str:
        return Path(f"/proc/{seen.process.pid}/stat").read_text().rpartition(") ")[2][0]

    seen.press("\x1a")
    wait_until(lambda: state() == "T")
    wait_until(lambda: seen.restored)
    seen.clear()
    seen.process.send_signal(signal.SIGCONT)
    seen.wait_for("n1 leads")
    seen.press("q")
    assert seen.end() == 0
    assert seen.restored


def test_top_adapts_to_the_window_size(node: NodeProcess, top: Top) -> None:
    running(node, "a job with a name")
    seen = top(node.url, width=120, height=40)
    seen.wait_for("GPU MEMORY", "a job with a name")
    for width, height in ((80, 24), (60, 24), (60, 12), (100, 30), (10, 3), (80, 24)):
        seen.resize(width, height)

        def fits(width: int = width, height: int = height) -> bool:
            lines = seen.lines(newest=True)
            shown = [line for line in lines.values() if line.strip()]
            return bool(shown) and max(lines) <= height and max(map(len, shown)) <= width

        wait_until(fits)
        if width >= 60:
            seen.wait_for("n1 leads")
    seen.wait_for("running 1", "a job with a name")
    seen.press("q")
    assert seen.end() == 0


def test_top_prints_one_frame_to_a_pipe(node: NodeProcess) -> None:
    job = running(node, "piped")
    wait_until(lambda: node.job(job).get("progress"))  # progress arrives with a heartbeat
    node.wait_for(node.submit(command=["sh", "-c", "# \x1b[31mred\nsleep 600"]), "running")

    def once(*flags: str, url: str = node.url) -> Said:
        return p2pctl("cluster", "top", "--url", url, *flags, COLUMNS="", LINES="")

    for flags in ((), ("--once",)):
        done = once(*flags)
        assert (done.code, done.err) == (0, "")
        assert "\x1b" not in done.out
        for words in ("n1 leads term", "2 H100", "piped", "step 3 of 12", "\\x1b["):
            assert words in done.out
        assert all(len(line) <= 120 and line == line.rstrip() for line in done.out.splitlines())
    told = once("--json").json
    assert (told["leader"], [job["name"] for job in told["jobs"] if job["progress"]]) == ("n1", ["piped"])
    unreachable = once(url=f"http://127.0.0.1:{free_port()}")
    assert (unreachable.code, unreachable.out) == (3, "")
    assert unreachable.err.startswith("p2pctl: no node responds")
    assert once("--interval", "0").code == 2


def test_once_does_not_use_the_alternate_screen(node: NodeProcess, top: Top) -> None:
    seen = top(node.url, "--once")
    assert seen.end() == 0
    assert "n1 leads term" in seen.raw
    assert "\x1b[?1049h" not in seen.raw
