"""What earlier jobs have left for this one.

A job that depends on others finds their ids in its own record, and `p2pctl fetch` brings what they have left in
`$P2P_OUTPUT_DIR`. So no job needs to know where another one ran, and the steps share no disk.
"""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

from ..selfplay.errors import ExampleError


def fetch(folder: Path) -> None:
    """Brings into `folder` what the jobs have left that this one has waited for; nothing if there are none, or if this
    is no job. Raises ExampleError."""
    id = os.environ.get("P2P_JOB_ID")
    needed = json.loads(_ask("job", id, "--json"))["depends_on"] if id else []
    if needed:
        _ask("fetch", *needed, f"{folder}/")


def _ask(*order: str) -> str:
    done = subprocess.run(["p2pctl", *order], capture_output=True, text=True, check=False)
    if done.returncode:
        raise ExampleError(f"p2pctl {order[0]}: {' '.join(done.stderr.split()) or 'failed'}")
    return done.stdout
