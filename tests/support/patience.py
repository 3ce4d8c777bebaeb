"""Timeouts that allow for the machine's current load.

Tests state how fast something must be on an idle machine, for example to show that a command does not wait for a hung
node. With ten runnable processes per core it takes ten times as long, and a fixed limit would fail correct code.
Performance itself is measured in bench/.
"""

from __future__ import annotations

import faulthandler
import os

# Seconds after which a test counts as hung. It is not a speed requirement, and is shorter than the delays of a minute
# or more that tests use for things that must not be waited for.
HUNG = 50.0


def patient(seconds: float) -> float:
    """Scale a duration on an idle machine by the current load."""
    # Runnable processes per core over the last minute.
    wanting = os.getloadavg()[0] / (os.cpu_count() or 1)
    return seconds * max(1.0, wanting)


def allow_long_run(seconds: float) -> None:
    """Replace the half hour after which pytest takes the current test for hung."""
    faulthandler.dump_traceback_later(seconds + 16 * HUNG, exit=True, file=2)
