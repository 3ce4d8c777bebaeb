"""Warns if ``submit --file`` uploads what an earlier ``p2pctl run`` has brought back into a followed folder."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from coordination.job_warnings import first_of
from coordination.jobs.values.image_paths import own_cwd
from coordination.jobs.values.output_paths import contains
from p2p.merge.ledger import FOLDER, ProjectLedger
from p2p.transfer.sending.choose import OWN
from p2p.transfer.sending.working_dir import WorkingDir


def warning(working: WorkingDir, jobs: Iterable[Mapping[str, Any]]) -> str | None:
    """`jobs` are those that run in this directory."""
    folders = {folder for job in jobs for folder in _followed_by(job)}
    if not folders:
        return None
    brought = {path for path in _brought_into(working.top.resolve()) if os.fsencode(path) in working.chosen.sizes}
    paths = sorted(path for path in brought if any(contains(folder, path) for folder in folders))
    if not paths:
        return None
    return (
        f"warning: a followed folder has files from an earlier `p2pctl run`, and its followers get them again: "
        f"{first_of(paths)}. To start without them, delete them or list the folder in {OWN}"
    )


def _followed_by(job: Mapping[str, Any]) -> list[str]:
    place = own_cwd(job.get("cwd"), job.get("image_mode")) or ""
    return [posixpath.normpath(posixpath.join(place, path)) for path in job.get("component", {}).get("follow", ())]


def _brought_into(folder: Path) -> Iterator[str]:
    """The unchanged files of runs with components. The top of their project may be above the folder."""
    for top in (folder, *folder.parents):
        ledger = ProjectLedger(top)
        for path, brought in ledger.files.items():
            is_candidate = brought.job in ledger.with_components and brought.size != FOLDER
            if is_candidate and (top / path).is_relative_to(folder) and ledger.is_unchanged(path):
                yield (top / path).relative_to(folder).as_posix()
