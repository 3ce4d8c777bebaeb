"""Extends the snapshots of an interactive job to the files that were changed in its working directory.

A person does not know in advance what they will write, so these files need no declaration. The limit of `undeclared`
applies to them.
"""

from __future__ import annotations

import os
from contextlib import suppress

from p2p.worker.agent.outputs.changes import start_folder
from p2p.worker.agent.outputs.undeclared import UndeclaredFiles
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.folders.folder_scan import Stamp
from p2p.worker.snapshots.places import DECLARED, Listing, SnapshotPlace, SnapshotPlaces


class SessionPlaces(SnapshotPlaces):
    def __init__(self, job: LocalJob, undeclared: UndeclaredFiles) -> None:
        super().__init__(job)
        self._undeclared, self._usual = undeclared, list(self.all)
        self._changed = SnapshotPlace(DECLARED, job.work / os.fsdecode(start_folder(job)))
        self.all.append(self._changed)

    def list(self) -> Listing:
        return self.job.act(self._list)

    def _list(self) -> Listing:
        paths = sorted(self._undeclared.below_start(self.job))
        listing = self.list_of(self._usual)
        for path in paths:
            with suppress(OSError):  # it was deleted meanwhile
                listing |= self._with_parents(path, listing)
        return listing

    def _with_parents(self, path: bytes, known: Listing) -> Listing:
        names = [DECLARED, *path.split(b"/")]
        paths = (b"/".join(names[:depth]) for depth in range(2, len(names) + 1))
        return {given: Stamp.of(os.lstat(self.locate(given))) for given in paths if given not in known}


def places_of(undeclared: UndeclaredFiles, job: LocalJob) -> SnapshotPlaces:
    return SessionPlaces(job, undeclared) if job.is_session else SnapshotPlaces(job)
