"""When a job last saved its state, judging by its files. Pure."""

from __future__ import annotations

from p2p.worker.snapshots import names
from p2p.worker.snapshots.places import Listing


def last_save(listing: Listing) -> float:
    """A unix time. A program without weights may resume from any file, even from a log, as Optuna does."""
    files = {path: stamp for path, stamp in listing.items() if stamp.is_file}
    state = {path: stamp for path, stamp in files.items() if not names.is_log(path)}
    saved = state if any(map(names.may_be_weights, state)) else files
    return max((stamp.mtime_ns for stamp in saved.values()), default=0) / 1e9
