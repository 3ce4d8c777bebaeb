"""Makes a tiny model train as slowly as a real one, without using the CPU."""

import os
import time
from pathlib import Path

STEPS_PER_SAVE = 10
SAVES = int(os.environ.get("SAVES", "1"))
HURRY = Path.home() / "hurry"


def before_step(steps_done, seconds=1.0):
    """Print the number of finished steps, then sleep unless ``~/hurry`` exists."""
    print(f"steps done: {steps_done}", flush=True)
    if not HURRY.exists():
        time.sleep(seconds)
