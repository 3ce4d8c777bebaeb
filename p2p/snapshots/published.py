"""What snapshots have to do with the outputs that a service publishes while it runs (`p2p.features.versions`).

A restored file is closed and at rest, even if its writer was killed halfway. An attempt therefore publishes a path that
it has not written only if an earlier attempt is known to have finished it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase

from coordination.jobs.values.output_paths import has_wildcard
from p2p.snapshots import names
from p2p.snapshots.followed import InheritedFiles
from p2p.snapshots.job import SnapshotJob
from p2p.snapshots.listing.places import DECLARED, Listing
from p2p.snapshots.restored import Contents

NOTICED_NS = 10 * 10**9  # a snapshot knows whether a file was open if the job has written others this much later


def matches(job: SnapshotJob, listing: Listing) -> Iterator[tuple[bytes, str, Listing]]:
    """Each path that matches an output of the job, with that output and with the files and links at or below it."""
    patterns = {pattern: [DECLARED, *os.fsencode(pattern).lstrip(b"/").split(b"/")] for pattern in job.spec.published}
    found: dict[bytes, tuple[str, Listing]] = {}
    owners: dict[bytes, bytes] = {}
    for path, stamp in listing.items():  # a directory precedes its contents
        if (owner := owners.get(names.parent_of(path))) is None:
            steps = path.split(b"/")
            if (pattern := next((text for text, its in patterns.items() if _is_match(steps, its)), None)) is None:
                continue
            owner, found[path] = path, (pattern, {})
        if stamp.is_directory:
            owners[path] = owner
        elif stamp.is_file or owner != path:  # a link such as ``latest`` is no save
            found[owner][1][path] = stamp
    return ((path, pattern, files) for path, (pattern, files) in found.items() if files)


def _is_match(steps: Sequence[bytes], pattern: Sequence[bytes]) -> bool:
    """As in a shell, a wildcard matches no leading dot."""
    return len(steps) == len(pattern) and all(
        fnmatchcase(step, wanted) and step.startswith(b".") <= wanted.startswith(b".")
        for step, wanted in zip(steps, pattern, strict=True)
    )


def is_draft(path: bytes, pattern: str) -> bool:
    """Whether a wildcard has matched a temporary name, such as ``7.jsonl.tmp``, that the output does not ask for."""
    pairs = zip(path.split(b"/")[1:], pattern.lstrip("/").split("/"), strict=True)
    return any(
        has_wildcard(wanted) and names.is_temporary(step) and not names.is_temporary(os.fsencode(wanted))
        for step, wanted in pairs
    )


def spared_at_start(job: SnapshotJob, contents: Contents, listing: Listing) -> InheritedFiles:
    """The files that an attempt must not publish unless it changes them. They count as open in its snapshots."""
    found = list(matches(job, listing))
    newest_ns = max((stamp.mtime_ns for _, _, files in found for stamp in files.values()), default=0)
    spared: dict[bytes, tuple[int, int, bool]] = {}
    for _, _, files in found:
        is_restored = files.keys() <= contents.entries.keys() and contents.open.keys().isdisjoint(files)
        if not is_restored or any(stamp.mtime_ns > newest_ns - NOTICED_NS for stamp in files.values()):
            spared |= {file: (*stamp.last_write, False) for file, stamp in files.items()}
    return InheritedFiles(spared)
