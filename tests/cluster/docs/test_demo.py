"""`scripts/demo` end to end: interrupted, restarted and run to completion."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from subprocess import PIPE

import psutil
import pytest

from tests.support.cli import environment
from tests.support.nodes import NEVER, wait_until
from tests.support.platforms.checkout import checkout, end

# The quick demo with a few short games, which are too few to learn from.
FEW_GAMES = """
import sys
from examples.demo import __main__ as demo
from examples.learner import plan

LEARNER = '''
import runpy
from examples.learner import iteration, judging
iteration.SIMULATIONS = iteration.RATING_PAIRS = judging.PAIRS_A_TURN = judging.MOST_TURNS = 2
runpy.run_module("examples.learner", run_name="__main__")
'''
step = plan._step
plan._step = lambda *words: ["p2p-python", "-c", LEARNER, *step(*words)[3:]]
demo.QUICK.update(games=2, players=1)
sys.exit(demo.main())
"""


def test_demo_trains_on_three_nodes_while_the_leader_is_killed(tmp_path: Path) -> None:
    with checkout(tmp_path) as here:
        command = [sys.executable, "-c", FEW_GAMES, "--quick", "--json"]
        done = subprocess.run(command, cwd=here, env=environment(), capture_output=True, text=True, timeout=10 * NEVER)
        assert done.returncode == 0, done.stderr
        assert "killed the leader, box-" in done.stderr
        assert json.loads(done.stdout)["games"] == 4
        assert "<svg" in (here / "data/demo-quick/report.html").read_text()
        assert not end(here), "the demo stops its nodes"


@pytest.mark.campaign("crashes")
def test_demo_resumes_after_ctrl_c_and_its_newest_player_beats_the_first(tmp_path: Path) -> None:
    env = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}
    with checkout(tmp_path) as here:
        command = [sys.executable, "-m", "examples.demo", "--quick", "--json"]  # as in scripts/demo
        with subprocess.Popen(
            command, cwd=here, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            assert process.stderr is not None
            assert any(line.startswith("turn 1 of 2: 300 games played") for line in process.stderr)
            process.send_signal(signal.SIGINT)
            said, told = process.communicate(timeout=10 * NEVER)
        assert "stopping; run scripts/demo again to resume" in told
        assert (process.returncode, json.loads(said)["games"]) == (0, 300)

        done = subprocess.run(command, cwd=here, env=env, capture_output=True, text=True, timeout=10 * NEVER)
        assert done.returncode == 0, done.stderr
        assert "killed the leader, box-" in done.stderr
        last = json.loads(done.stdout)
        assert (last["games"], last["versions"]) == (600, 3)
        assert last["newest_against_first"]["wins"] > 2 * last["newest_against_first"]["losses"]
        assert last["newest_accuracy"] > last["first_accuracy"]
        page = (here / "data/demo-quick/report.html").read_text()
        assert page.count("<svg") == 2
        assert "<!--" not in page


WITH_A_JOB = """
import sys, time
from examples.demo import __main__ as demo

def play(run, until):
    cluster = run._cluster
    job = cluster.ask("/jobs", {"command": ["sleep", "3600"]})["id"]
    while cluster.ask(f"/jobs/{job}")["state"] != "running":
        time.sleep(0.1)
    print("the job runs", flush=True)
    sys.stdin.readline()
    raise demo.DemoError("it went wrong")

demo.play = play
sys.exit(demo.main())
"""


@pytest.mark.campaign("crashes")
@pytest.mark.parametrize("killed", [False, True], ids=["error", "kill -9"])
def test_the_demo_leaves_no_node_runner_or_job_behind(tmp_path: Path, killed: bool) -> None:
    def left() -> list[psutil.Process]:
        """The runner has an environment of its own, but its working directory is in the demo's folder."""
        return [
            process
            for process in psutil.process_iter(["environ", "cwd"])
            if (process.info["environ"] or {}).get("TEST_MARK") == str(tmp_path)
            or Path(process.info["cwd"] or "/").is_relative_to(tmp_path)
        ]

    env = environment(TEST_MARK=str(tmp_path))
    with checkout(tmp_path) as here:
        command = [sys.executable, "-c", WITH_A_JOB, "--quick"]
        with subprocess.Popen(command, cwd=here, env=env, stdin=PIPE, stdout=PIPE, text=True) as demo:
            assert demo.stdout is not None
            assert "the job runs\n" in demo.stdout
            assert {"sleep", "p2p-runner"} <= {process.name() for process in left()}
            if killed:
                demo.kill()
                wait_until(lambda: not left())
            else:
                assert "demo: it went wrong" in demo.communicate("\n")[0]
                assert (demo.returncode, left()) == (1, [])
