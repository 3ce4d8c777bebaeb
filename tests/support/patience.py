"""How long something may take on the machine as it is now.

Tests say how soon a thing must be on an idle machine: that an order does not wait for a node that hangs, say. Where ten
processes want every core, soon is ten times later, and a test that does not know that fails for no fault of the code.
Figures proper are not the business of tests but of bench/.
"""

from __future__ import annotations

import os

# Seconds after which what must come never will. It fails a test that hangs and says nothing of speed, and is less than
# the minute or more that tests give to what nobody may wait for.
HUNG = 50.0


def patient(seconds: float) -> float:
    """So many seconds of an idle machine, as long as they take now."""
    # Processes that want a core, for each core, over the last minute.
    wanting = os.getloadavg()[0] / (os.cpu_count() or 1)
    return seconds * max(1.0, wanting)
