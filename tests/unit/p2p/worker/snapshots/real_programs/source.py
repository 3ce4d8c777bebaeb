"""Makes the editions of a program's output folder for its followers, and checks them against its history.

An edition is not a whole state: it may lack files, and has earlier versions of unfinished ones. Growing files and
databases are read at moments of their own.
"""

from __future__ import annotations

from coordination.leader.components.following import FolderOffer, Serial, StateOrigin
from p2p.features.components.delivery.editions import FileChangeKind, VersionContent
from p2p.features.components.delivery.source_folder import SourceFolder
from p2p.features.components.delivery.volumes import EditionReader
from p2p.transfer.durable import delete
from p2p.worker.snapshots.job_snapshots import FOLLOWED_SLOT_SECONDS

MOST_EDITIONS = 3  # of an attempt
MOST_SCANS = 30


class Source:
    def __init__(self, program, node, store, clock):
        self._program = program
        self._store = store
        self._clock = clock
        self._folder = SourceFolder(program.output, *node.observe(program.output), clock)
        self._due_at = 0.0
        self._scans = 0  # while an edition was due
        self._roots = []  # of each edition

    def scan(self):
        """Does nothing once it has done enough, because an attempt may wait long for its snapshots."""
        if len(self._roots) == MOST_EDITIONS or self._scans == MOST_SCANS:
            return
        self._scans += self._clock() >= self._due_at
        previous = self._folder.newest
        self._folder.step(self._due_at - self._clock())
        if self._folder.newest is not previous:
            self._roots.append(self._folder.newest.roots)
            self._due_at = self._clock() + FOLLOWED_SLOT_SECONDS

    def check_editions(self, history):
        print(f"{len(self._roots)} editions")
        for roots in self._roots:
            edition = EditionReader(self._store).read(FolderOffer("a", 0, Serial(1, StateOrigin.EDITION, 0), roots))
            state, together = self._state_in(edition), {}
            for path, version in edition.files.items():
                name = f"{self._program.output}/{path.decode()}"
                if name in state and version.kind is FileChangeKind.WHOLE and path not in edition.notes.unfinished:
                    together[name] = state[name]
                elif name in state:
                    self._check_version(name, state[name], version, history)
            assert history.has_had(together), f"these files never existed together: {together}"

    def _check_version(self, name, fingerprint, version, history):
        """A growing file is cut at a line's end. Its history has a checksum only for the lengths that it had."""
        logged = history.fingerprints_of(name)
        is_known = version.kind is not FileChangeKind.LINES or any(
            text.startswith(f"{version.size} bytes") for text in logged
        )
        assert fingerprint in logged or not is_known, f"{name} ({version.kind.name}) never was {fingerprint}"

    def _state_in(self, edition):
        folder = self._program.notes / "edition"
        delete(folder)
        for name, version in edition.files.items():
            path = folder / self._program.output / name.decode()
            path.parent.mkdir(parents=True, exist_ok=True)
            VersionContent(version, self._store).write(path, 0o600)
            if not version.is_link:
                path.chmod(version.mode)
        return self._program.state_of(folder)
