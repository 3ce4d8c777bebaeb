"""A step's reports to the orchestrator, which are two JSON files in its directory.

`progress.json` is replaced while the step runs, and `result.json` is written once at the end. Both are written
atomically, so a reader never sees a partial file.
"""

from __future__ import annotations

import json
import os
import tempfile
import time
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

PROGRESS_INTERVAL_SECONDS = 0.5


def job_folder() -> Path:
    """`$P2P_JOB_DIR`, the folder of this attempt; without it a new temporary one, so that nothing is overwritten."""
    given = os.environ.get("P2P_JOB_DIR")
    if not given:
        return Path(tempfile.mkdtemp(prefix="p2p-learner-"))
    folder = Path(given)
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def default_seed() -> int:
    """A seed derived from `$P2P_JOB_ID`, so that jobs differ and a retry repeats its games. 0 outside a job."""
    return zlib.crc32(os.environ.get("P2P_JOB_ID", "").encode())


def write_json(path: Path, value: Mapping[str, Any]) -> None:
    """Replaces `path` atomically. NaN and infinity are rejected, since JSON has neither."""
    aside = path.with_name(f".{path.name}.{os.getpid()}")
    aside.write_text(json.dumps(value, indent=2, allow_nan=False) + "\n", encoding="utf-8")
    aside.replace(path)


class Progress:
    """Writes progress.json at a limited rate."""

    def __init__(self, folder: Path, kind: str) -> None:
        self._file, self._kind, self._at = folder / "progress.json", kind, float("-inf")

    def __call__(self, **numbers: float) -> None:
        now = time.monotonic()
        if now - self._at >= PROGRESS_INTERVAL_SECONDS:
            self._at = now
            write_json(self._file, {"kind": self._kind, **numbers})
