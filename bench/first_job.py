"""How long does the first job of a large environment wait after its packages are installed?

Each run has a new node, which installs PyTorch and four other libraries from an index on loopback with a cold cache.
The installation lasts from the submission until the installer exits. The job gets an overlay or, as in a rented
container, a copy. With --before, the node of that commit takes turns with the present one.

Usage: python -m bench.first_job [--before COMMIT] [--runs N] [--torch REQUIREMENT]
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from typing import NamedTuple

from bench.harness import report
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.platforms.builds import node_prefix
from tests.support.servers.package_index import Index

LIBRARIES = ("numpy", "pandas", "pyarrow", "scipy")
PROGRAM = "import time; print(time.time()); import torch; print(time.time())"


class Timing(NamedTuple):
    """The durations after `installation` begin at its end."""

    installation: float
    started: float
    imported: float
    stored: float
    megabytes: float

    def __str__(self) -> str:
        return (
            f"{self.megabytes:,.0f} MB installed in {self.installation:.1f} s; started {self.started:.1f} s later "
            f"({self.started / self.installation:.2f} of that), imported {self.imported:.1f} s, "
            f"stored {self.stored:.1f} s"
        )


def first_job(folder: Path, project: Path, mode: str, prefix: Sequence[str]) -> Timing:
    folder.mkdir()
    with NodeProcess(folder, ["--no-populate"], prefix=prefix) as node:
        node.wait_for(node.submit(command=["true"]), "completed")
        os.sync()
        began = time.time()
        options = ("--working-dir", project, "--environment", "requirements.txt", "--env", f"P2P_INPUT_MODE={mode}")
        job = p2pctl("submit", *options, "--", "python", "-c", PROGRAM, via=node).out.strip()
        # The tracer of the build writes this file when the installer has exited.
        installed = _time_of(node.data, "setup/[0-9a-f]*/*/opened")
        stored = _time_of(node.data, "files/cache/*")
        assert node.wait_for(job, "completed", "failed")["exit_code"] == 0
        started, imported = map(float, (node.data / f"jobs/{job}.1/stdout").read_text().split())
        size = max(int(tree.name.split(".")[1]) for tree in node.data.glob("files/trees/*"))
    return Timing(installed - began, started - installed, imported - installed, stored - installed, size / 1e6)


def _time_of(folder: Path, pattern: str) -> float:
    """Waits for a file, and returns when it appeared."""
    wait_until(lambda: any(folder.glob(pattern)), seconds=600, longest=0.02)
    return time.time()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--before", help="a commit to compare with")
    parser.add_argument("--runs", type=int, default=3, help="number of runs, of which the medians are shown")
    parser.add_argument("--torch", default="torch==2.13.0", help="the requirement for pip to download")
    options = parser.parse_args()
    folder = Path(
        tempfile.mkdtemp(prefix="p2p-bench-", dir="/var/tmp")
    )  # inside a project, job folders would move away
    packages = [options.torch, *LIBRARIES]
    timings = defaultdict[str, list[Timing]](list)
    try:
        subprocess.run([sys.executable, "-m", "pip", "download", "-qqd", folder / "index", *packages], check=True)
        builds = {options.before: node_prefix(options.before, folder / "before")} if options.before else {}
        builds["now"] = []
        project = folder / "project"
        project.mkdir()
        (project / "requirements.txt").write_text("\n".join(packages))
        with Index(folder / "index") as index:
            os.environ.update(PIP_CONFIG_FILE=os.devnull, PIP_FIND_LINKS="", PIP_INDEX_URL=index.url)
            for number, mode, name in product(range(options.runs), ("overlay", "copy"), builds):
                node_folder = folder / f"{name}-{mode}-{number}"
                timing = first_job(node_folder, project, mode, builds[name])
                print(f"{mode}, {name}: {timing}", file=sys.stderr)
                timings[f"{mode}, {name}"].append(timing)
                _delete_large_files(node_folder)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    medians = {name: Timing(*map(statistics.median, zip(*runs, strict=True))) for name, runs in timings.items()}
    rows = [(name, str(timing)) for name, timing in medians.items()]
    report("The first job of an environment", rows, {name: timing._asdict() for name, timing in medians.items()})


def _delete_large_files(folder: Path) -> None:
    """Frees most of a run's space. Deleting its thousands of small files would slow down the next run on ext4."""
    subprocess.run(["find", folder, "-type", "f", "-size", "+1M", "-delete"], check=True)


if __name__ == "__main__":
    main()
