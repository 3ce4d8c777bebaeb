"""The progress of an attempt whose result waits for an upgrade."""

from __future__ import annotations

import json
from collections.abc import Iterable

from coordination.jobs.names import shortened_list
from coordination.reads.progress import WAITS_FOR_UPGRADE


def held_progress(voters: Iterable[str]) -> bytes:
    """The progress that is shown for an attempt whose result waits for these voters."""
    note = f"its process has exited; its files are stored after an upgrade of {shortened_list(voters) or 'all voters'}"
    return json.dumps({WAITS_FOR_UPGRADE: note}).encode()
