"""Stands in for the duration of real training, so that a test can cut the power before a tiny model is finished."""

import os
import time
from pathlib import Path

FILE = Path.home() / os.environ.get("ALLOWANCE", "allowance")


def allowed():
    return float(FILE.read_text() or 0) if FILE.exists() else 0


def before_step(steps_done):
    """Print the number of finished steps. A step takes a second, or lasts until the number in `FILE` is larger.
    With ``inf`` there, it takes no time."""
    print(f"steps done: {steps_done}", flush=True)
    while allowed() != float("inf"):
        time.sleep(1)
        if steps_done < allowed():
            return
