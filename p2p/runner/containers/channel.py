"""The abstract Unix sockets of a container, and the requests that its keeper sends to its init."""

from __future__ import annotations

import os

TERM_MAIN, TERM_OTHERS = "main", "others"  # the keeper's requests for SIGTERM; that for another signal is its number


def address(name: str) -> str:
    return f"\0{name}"


def entrance_address(job_folder: str) -> str:
    """Where the init of a job's container takes the node's requests to start another process."""
    return address(f"p2p-entrance-{_digest(job_folder)}")


def pause_address(job_folder: str) -> str:
    """Where it takes the node's requests to pause processes."""
    return address(f"p2p-pause-{_digest(job_folder)}")


def _digest(job_folder: str) -> str:
    import hashlib  # loads OpenSSL (3 MB), which the runner does not need

    return hashlib.sha256(os.fsencode(job_folder)).hexdigest()[:32]
