"""How long does ``p2pctl run`` take, at first and after one line of its program was edited?

The program imports pandas and scikit-learn. The reference is ``uv run`` in the shell. Each first run has a new node or
a new folder, and an empty cache of uv, which the node's later cases find filled. Three more runs follow without a
pause, while the node still works on the environment. In the later runs, the cases take turns. Each figure is a median.
The project has no lock file. With ``--imports pandas``, the first job can finish before its environment is stored.

Usage: python -m bench.edit_and_rerun [--rounds N] [--first-runs N] [--only-uv] [--copies] [--submit]
                                      [--nodes N] [--imports MODULES] [--own-lock] [--unchanged]
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import uv

from bench.harness import client_environment, new_folder, report
from coordination.jobs.limits import INPUT_MODE
from p2p.features.environments.late_bytecode import DELAY_SECONDS
from tests.support.nodes import ClusterProcesses

PACKAGES = ("numpy", "pandas", "scikit-learn")
IMPORTS = "pandas,sklearn.ensemble"
SETUP = "python3 -m venv .venv && .venv/bin/pip install -q -r requirements.txt"
JOBS = {
    "uv run": ["--", "uv", "run", "train.py"],
    "requirements.txt": ["--environment", "requirements.txt", "--", "python", "train.py"],
    "--setup": ["--setup", SETUP, "--", ".venv/bin/python", "train.py"],
}
SHELL = "shell"
EARLY_RUNS = ("first run", "second run", "third run", "fourth run")


def write_project(folder: Path, imports: str = IMPORTS) -> None:
    project = f'[project]\nname = "x"\nversion = "0"\nrequires-python = ">=3.11"\ndependencies = {list(PACKAGES)}\n'
    (folder / "pyproject.toml").write_text(project)
    (folder / "requirements.txt").write_text("\n".join(PACKAGES))
    (folder / "train.py").write_text(f"import {imports}\n")
    subprocess.run(["git", "init", "--quiet", folder], check=True)  # or p2pctl would ask git about this whole checkout


def seconds_of_run(command: list[str], folder: Path, env: dict[str, str], *, edits: bool) -> float:
    if edits:
        with (folder / "train.py").open("a") as program:
            program.write(f"# {time.time()}\n")
    began = time.perf_counter()
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return time.perf_counter() - began


def wait_for_bytecode(cluster: ClusterProcesses) -> None:
    """The node compiles in the background, which would slow down the next case."""
    time.sleep(DELAY_SECONDS)
    while any(any(node.data.glob("setup/*/_*")) for node in cluster.all):
        time.sleep(0.1)
    os.sync()


def measure(
    jobs: dict[str, list[str]], start: list[str], rounds: int, options: argparse.Namespace
) -> dict[str, list[dict[str, float]]]:
    """The seconds of each case: in each of its `EARLY_RUNS`, and then in each round. `start` is p2pctl's command."""
    timed = partial(seconds_of_run, edits=not options.unchanged)
    write_project(own := new_folder(), options.imports)
    write_project(sent := new_folder(), options.imports)
    shell = [uv.find_uv_bin(), "run", "--cache-dir", str(new_folder()), "train.py"]
    with ClusterProcesses(new_folder(), options.nodes, flags=["--no-populate"], settings={}) as cluster:
        cluster.start().leader()
        p2pctl = [str(Path(sys.executable).with_name("p2pctl")), "--url", cluster.all[0].url]
        subprocess.run([*p2pctl, "submit", "--wait", "true"], capture_output=True, check=True)  # starts the runner
        env = client_environment()
        cases = {SHELL: (shell, own, env)} | {name: ([*p2pctl, *start, *job], sent, env) for name, job in jobs.items()}
        early: dict[str, dict[str, float]] = {run: {} for run in EARLY_RUNS}
        for name, case in cases.items():
            for run in EARLY_RUNS:
                early[run][name] = timed(*case)
                if options.own_lock and name == "uv run" and run == EARLY_RUNS[0]:
                    shutil.copy(own / "uv.lock", sent)
            wait_for_bytecode(cluster)
        later = [{name: timed(*case) for name, case in cases.items()} for _ in range(rounds)]
        return {run: [seconds] for run, seconds in early.items()} | {"later runs": later}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=9, help="later runs per case")
    parser.add_argument("--first-runs", type=int, default=3, help="first runs per case")
    parser.add_argument("--only-uv", action="store_true", help="measure only uv run")
    parser.add_argument("--copies", action="store_true", help="as on a host that allows no overlay mounts")
    parser.add_argument("--submit", action="store_true", help="use p2pctl submit --wait, which brings no files back")
    parser.add_argument("--nodes", type=int, default=1, help="nodes in the cluster")
    parser.add_argument("--imports", default=IMPORTS, metavar="MODULES", help="what the program imports")
    parser.add_argument("--own-lock", action="store_true", help="add the shell's uv.lock after the first job")
    parser.add_argument("--unchanged", action="store_true", help="do not edit the program between runs")
    options = parser.parse_args()
    for name in ("PYTHONDONTWRITEBYTECODE", "UV_CACHE_DIR"):
        os.environ.pop(name, None)
    jobs = {name: job for name, job in JOBS.items() if name == "uv run" or not options.only_uv}
    start = ["submit", "--wait", "--working-dir=."] if options.submit else ["run"]
    start += ["--env", f"{INPUT_MODE}=copy"] if options.copies else []
    samples = measure(jobs, start, options.rounds, options)
    for _ in range(options.first_runs - 1):
        for run, more in measure(jobs, start, 0, options).items():
            samples[run] += more
    medians = {
        run: {name: statistics.median(sample[name] for sample in taken) for name in taken[0]}
        for run, taken in samples.items()
        if taken
    }
    rows = [
        (f"{run}, {name}", f"{seconds:.2f} s, {seconds - cases[SHELL]:+.2f} s beside the shell")
        for run, cases in medians.items()
        for name, seconds in cases.items()
    ]
    report(f"p2pctl {start[0]}, from its start to its exit, at a load of {os.getloadavg()[0]:.1f}", rows, medians)


if __name__ == "__main__":
    main()
