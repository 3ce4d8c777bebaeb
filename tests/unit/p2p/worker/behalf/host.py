"""A host with a folder that confined jobs may write, and a private one with a made-up token."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from types import SimpleNamespace

from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement.paths import AllowedPaths
from p2p.worker.confinement.site import UserConfinement
from tests.support.repository import ROOT

TOKEN = b"a made-up token"


class Host:
    def __init__(self, folder: Path, *, confines: bool) -> None:
        self.folder, self.confines = folder, confines
        self.private, self.shared, self.readable, self.jobs = (folder / n for n in ("private", "rw", "ro", "node/jobs"))
        for path in (self.private, self.shared, self.readable, self.jobs):
            path.mkdir(parents=True)
        (self.private / "token").write_bytes(TOKEN)
        read = tuple(map(os.path.realpath, (sys.prefix, sys.base_prefix, "/usr", ROOT / "p2p", self.readable)))
        self._site = SimpleNamespace(
            paths=AllowedPaths(read, (str(self.shared),)), homes=folder / "node/homes", user=None
        )

    def job(self, attempt: int = 1, user: str = "ann", **fields) -> LocalJob:
        spec = ClaimedSpec({"user": user, "confined": self.confines, **fields})
        own = (
            UserConfinement(self._site, str(self._site.homes / user), str(self.folder / "tmp"))
            if self.confines
            else None
        )
        job = LocalJob(id="a", attempt=attempt, spec=spec, directory=f"{self.jobs}/a.{attempt}", confinement=own)
        job.make_folder()
        for folder in (job.work, job.outputs_folder, job.checkpoints_folder):
            folder.mkdir()
        return job

    def swap(self, folder: Path) -> None:
        """What a job can do at any moment: it puts a link to the private folder in the place of one of its own."""
        folder.rename(f"{folder}.before")
        folder.symlink_to(self.private)
