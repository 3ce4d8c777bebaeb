"""What a job keeps of its working directory if it declares no outputs. That is fixed at submission. Pure.

A user's job with a private working directory keeps all that it writes there. Those files are in its snapshots while it
runs, and they are its outputs when it has finished.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

KEPT: Final = "kept"  # in a job's spec, claim and record, unless the job keeps just its declared outputs
WRITTEN: Final = "written"
NONE: Final = "none"  # also the declared output that asks for this
Kept = Literal["written", "none"]


def is_call(command: Sequence[str]) -> bool:
    """Whether the job calls a Python function, whose result is the value that it returns."""
    return bool(command) and command[0] == "p2p-call"
