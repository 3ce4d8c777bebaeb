"""Runs the blocks of README.md and the first pages in a separate checkout, and compares the output that they show."""

from __future__ import annotations

import json
import re
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import numpy as np

from tests.support.nodes import QUICK, wait_until
from tests.support.platforms.checkout import checkout, move_default_port, on_free_ports
from tests.support.sources.documents import SECONDS, Page, run

BOARD_SIZES = re.compile(r'--size, "{size}", |-{size}|, vary: {size: .*?}|"| +#.*')
TUTORIAL = "docs/getting-started/tutorial.md"
SLOW = "-- python train.py --pause 3"
# The first attempt cannot finish before it is killed. The second one waits only until `run` has reported it.
SLOW_ONCE = """--retry-backoff 0 --env LOG=$PWD/../run.log -- sh -c '
    [ "$P2P_ATTEMPT" = 1 ] && python train.py --pause 3 --epochs 4 && exec sleep infinity
    until grep -q "^p2pctl: moved" "$LOG"; do sleep 0.1; done; exec python train.py' 2>&1 | tee ../run.log"""
SETTINGS = {**QUICK, "queue": {"lease_seconds": 6, "heartbeat_seconds": 0.5}}
NUMBER = re.compile(r"\d+(?:\.\d+)?(?: (?:ms|s|min)\b)*")


def assert_shows(shown: str, output: str) -> None:
    """The output has the shown lines in their order, with any numbers."""
    lines = (NUMBER.sub("N", line) for line in output.splitlines())
    for line in shown.splitlines():
        assert line == "..." or NUMBER.sub("N", line) in lines, f"{line!r} is missing or misplaced:\n{output}"


def test_readme_commands_work(tmp_path: Path) -> None:
    """The tests are limited to one small file, because the whole suite would include this test."""
    with Page("README.md") as page, checkout(tmp_path) as here:
        first, fleet, _by_hand = page.take("bash")
        assert "p2pctl fleet up" in fleet  # tests/lab/test_fleet_page.py runs it
        guide = Page("docs/operating/self-play.md").take("yaml")[0]  # tests/lab/test_learning_fleet.py runs it
        assert page.take("yaml") == [BOARD_SIZES.sub("", guide)]
        move_default_port(here)
        script = first.replace("scripts/test ", "scripts/test -n 0 tests/unit/p2p/raft/test_quorum.py ")
        output = run(f"{script}scripts/p2pctl node stop; scripts/demo --help", here, XDG_STATE_HOME=f"{here}/state")
    assert float(re.findall(r"accuracy ([\d.]+)", output)[-1]) > 0.95
    assert " passed" in output and "has stopped" in output
    assert (here / "examples/spirals/out/model.npz").exists()


def test_readme_starts_a_node_with_nohup_and_asks_it_with_curl(tmp_path: Path) -> None:
    """Its only peer is the node itself. The lab starts three in this way."""
    script = re.sub(
        r"--peers \S+", "--port 9101 --peers 127.0.0.1:9101 --no-populate", Page("README.md").take("bash")[2]
    )
    script = script.replace("8770", "9101").replace("config/token", "token").replace(" &\n", " > p2p.log 2>&1 &\n")
    with checkout(tmp_path) as here:
        output = run(on_free_ports(script), here)
    assert '"node_id"' in output


def test_first_job_of_the_installation_page_brings_its_file_back(tmp_path: Path) -> None:
    with Page("docs/getting-started/install.md") as page, checkout(tmp_path) as here:
        install, first = page.take("bash")
        assert Page("README.md").take("bash")[1].startswith(install)  # tests/lab/test_fleet_page.py runs it
        move_default_port(here)
        script = first.replace("p2pctl ", f"{here}/scripts/p2pctl ")
        output = run(script, here, XDG_STATE_HOME=f"{here}/state", TMPDIR=str(here))
    assert "hello\n" in output and "has stopped" in output


def test_tutorial_commands_work(tmp_path: Path) -> None:
    with Page(TUTORIAL) as page, ThreadPoolExecutor(1) as terminal, checkout(tmp_path) as here:
        (here / "settings.yaml").write_text(json.dumps(SETTINGS))
        text = on_free_ports("\0".join(page.take("bash")).replace("--peers", "--config settings.yaml --peers"))
        start, train, slowly, power_cut, look, grid, fetch, stop = text.split("\0")
        assert SLOW in slowly
        first = run(f"{start}{train}pwd", here, TMPDIR=str(here))
        project = Path(first.splitlines()[-1])
        undisturbed = layers(project / "out/model.npz")
        export = start.splitlines()[0]
        shell = f"{export}\n. .venv/bin/activate; pushd {project}; exec 2>&1\n"

        running = terminal.submit(run, shell + slowly.replace(SLOW, SLOW_ONCE), here)
        run(power_cut.replace("box-1", node_after_a_checkpoint(export, here, running)), here)
        output = running.result(SECONDS)
        for name in ("README.md", TUTORIAL):
            (shown,) = Page(name).take("text")
            assert_shows(shown, output)
        assert layers(project / "out/model.npz") == undisturbed

        wait_until(lambda: "dead" in run(shell + look, here), every=1)  # the short lease may expire before gossip tells
        run(shell + grid + fetch + stop, here)
        runs = list(project.glob("p2p-runs/*/*/out"))
        best = min(runs, key=lambda out: np.loadtxt(out / "metrics.csv", delimiter=",", skiprows=1)[:, 1].min())
        assert len(runs) == 4 and layers(project.parent / "best/out/model.npz") == layers(best / "model.npz")


def node_after_a_checkpoint(export: str, here: Path, running: Future[str]) -> str:
    """Waits until the second job's snapshot has a checkpoint, and returns the job's node."""

    def node() -> str | None:
        job = json.loads(run(f"{export}; .venv/bin/p2pctl job last --json", here))
        assert not running.done(), running.result()
        files = (job["snapshot"] or {}).get("files", 0)
        return job["worker"] if job["number"] == 2 and files >= 4 else None  # with the two uploaded files

    return wait_until(node, every=1)


def layers(model: Path) -> list[list[list[float]]]:
    with np.load(model) as saved:
        return [layer.tolist() for layer in saved.values()]
