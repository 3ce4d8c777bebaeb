"""The outcomes of attempts (`p2p.worker.folders.job_folders`), which 0.6.0 and earlier kept in their folders' modes.

The set-user-ID bit meant that a folder held results that were too large to store, and the set-group-ID bit that it had
the only copy of some other file. The sticky bit meant that the attempt had failed.

A folder without the first two bits is not known to be disposable. The earliest releases did not set them, any release
ignored a failure to set them, and a job could clear them. Such a folder is therefore *unverified*, whether or not its
attempt has failed.
"""

from __future__ import annotations

import stat


def upgraded(mode: int) -> list[str]:
    """The outcomes to record for a folder with this mode. A folder with an only copy has no record of that."""
    outcomes = []
    if mode & stat.S_ISUID:
        outcomes.append("large-results")
    if not mode & stat.S_ISGID:
        outcomes.append("unverified")
    return outcomes
