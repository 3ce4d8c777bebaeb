"""How long does a job take from submit to exit after one line of its program was edited?

The program imports pandas and scikit-learn. The reference is the same program in the shell, in a ready environment with
compiled bytecode. The cases take turns, and each figure is a median. The first run of each installs the packages.

Usage: python -m bench.edit_and_rerun [--rounds N] [--copies]
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path

from bench.harness import new_folder, node, report
from coordination.jobs.limits import INPUT_MODE

PACKAGES = ("numpy", "pandas", "scikit-learn")
SETUP = "python3 -m venv .venv && .venv/bin/pip install -q -r requirements.txt"
JOBS = {
    "uv run": ["--", "uv", "run", "train.py"],
    "requirements.txt": ["--environment", "requirements.txt", "--", "python", "train.py"],
    "--setup": ["--setup", SETUP, "--", ".venv/bin/python", "train.py"],
}
ENV = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}


def write_project(folder: Path) -> None:
    project = f'[project]\nname = "x"\nversion = "0"\nrequires-python = ">=3.11"\ndependencies = {list(PACKAGES)}\n'
    (folder / "pyproject.toml").write_text(project)
    (folder / "requirements.txt").write_text("\n".join(PACKAGES))
    (folder / "train.py").write_text("import pandas, sklearn.ensemble\n")


def seconds_after_edit(command: list[str], folder: Path) -> float:
    with (folder / "train.py").open("a") as program:
        program.write(f"# {time.time()}\n")
    began = time.perf_counter()
    done = subprocess.run(command, cwd=folder, env=ENV, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return time.perf_counter() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=9, help="edits per case")
    parser.add_argument("--copies", action="store_true", help="as on a host that allows no overlay mounts")
    options = parser.parse_args()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    write_project(folder := new_folder())
    subprocess.run(SETUP, shell=True, cwd=folder, env=ENV, check=True)
    with node() as one:
        submit = [
            str(Path(sys.executable).with_name("p2pctl")),
            "--url",
            one.url,
            "submit",
            "--wait",
            "--working-dir=.",
        ]
        submit += ["--env", f"{INPUT_MODE}=copy"] if options.copies else []
        cases = {"shell": [".venv/bin/python", "train.py"]} | {name: submit + job for name, job in JOBS.items()}
        first = {name: seconds_after_edit(command, folder) for name, command in cases.items()}
        rounds = [{name: seconds_after_edit(one, folder) for name, one in cases.items()} for _ in range(options.rounds)]
    medians = {name: statistics.median(one[name] for one in rounds) for name in cases}
    rows = [
        (name, f"{seconds:.2f} s, {seconds / medians['shell']:.2f} of the shell; first run {first[name]:.1f} s")
        for name, seconds in medians.items()
    ]
    report("Submit to exit after an edit", rows, medians)


if __name__ == "__main__":
    main()
