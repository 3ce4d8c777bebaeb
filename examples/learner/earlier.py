"""Fetches the outputs of a job's dependencies.

A job finds its dependencies' ids in its own record, and `p2pctl fetch` downloads the files that they wrote to
`$P2P_OUTPUT_DIR`. The steps therefore need no shared disk, and no job needs to know where another one ran.
"""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

from .errors import ExampleError


def fetch(folder: Path) -> None:
    """Downloads the dependencies' outputs into `folder`. Does nothing outside a job. Raises ExampleError."""
    id = os.environ.get("P2P_JOB_ID")
    needed = json.loads(_ask("job", id, "--json"))["depends_on"] if id else []
    if needed:
        _ask("fetch", *needed, f"{folder}/")


def _ask(*order: str) -> str:
    done = subprocess.run(["p2pctl", *order], capture_output=True, text=True, check=False)
    if done.returncode:
        raise ExampleError(f"p2pctl {order[0]}: {' '.join(done.stderr.split()) or 'failed'}")
    return done.stdout
