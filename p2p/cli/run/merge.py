"""Applies a job's changes to the project by comparing three versions: the upload, the job's, and the one here. Blocks.

No content that exists only on this machine is lost: a file that is replaced or deleted moves aside first. The rules are
in `p2p.cli.run.merging.plan`. Everything is downloaded before anything changes, and a merge that was interrupted can
be repeated.
"""

from __future__ import annotations

import shlex
import shutil
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from coordination.http.link import Address
from p2p.cli.ledger import ProjectLedger
from p2p.cli.run import afresh
from p2p.cli.run.job_changes import ProjectChanges, WrittenEntry
from p2p.cli.run.local_project import LocalProject
from p2p.cli.run.merging.actions import MergePlan, RunToMerge, WriteApart
from p2p.cli.run.merging.apply import Downloaded, MergeApplier, Merged
from p2p.cli.run.merging.databases import has_header, members
from p2p.cli.run.merging.observe import Observation, ProjectObserver
from p2p.cli.run.merging.plan import as_created, has_new_content, plan
from p2p.cli.run.run_folders import RunFolders
from p2p.transfer.content import CHUNK_BYTES, digests_to_copy
from p2p.transfer.download import Unavailable, fetch_tree
from p2p.transfer.fetching.landing import STAGING
from p2p.transfer.fetching.staging import Begin, Chunks, Staging, locked
from p2p.transfer.tree import Entry

Shortcut = tuple[str, Address]  # the root of a tree that may have some of the job's files, and where to get it


class Merge:
    """Call `download`, then `apply`, within `ProjectLedger.updated`."""

    def __init__(self, changes: ProjectChanges, ledger: ProjectLedger, run: RunToMerge) -> None:
        self._changes = changes
        self._ledger = ledger
        self._run = run
        self._top = ledger.top
        self._local = LocalProject(ledger.top)
        self._staging: Staging | None = None
        self._wanted = self._needed_files()

    def download(self, address: Address, begin: Begin, shortcuts: Iterable[Shortcut] = ()) -> None:
        """First takes what it can from the `shortcuts`. Raises Unavailable and OSError, and may then be repeated."""
        wanted = self._wanted.values()
        if not wanted:
            return
        with locked(self._top):
            self._staging = Staging(self._top / STAGING, (new.entry for new in wanted))
            chunks = self._chunks()
            for root, source in shortcuts:
                with suppress(Unavailable):
                    self._staging.download(fetch_tree(root, [source]), source, chunks, begin)
            for tree in {new.tree.root: new.tree for new in wanted}.values():
                self._staging.download(tree, address, chunks, begin)

    def apply(self) -> Merged:
        """Observes the project again, because a download can take hours. Raises OSError."""
        seen = self._observe()
        databases = {path for path in seen.possible_databases if self._is_database(path, seen)}
        applier = MergeApplier(self._changes, self._ledger, self._run, seen, Downloaded(self._wanted, self._take))
        merged = applier.apply(self._plan(seen, databases))
        if not merged.failed:
            if self._changes.is_complete and self._changes.deleted and not self._run.is_apart:
                self._ledger.results.append(self._run.result)
            shutil.rmtree(self._top / STAGING, ignore_errors=True)
        return merged

    def _observe(self) -> Observation:
        if self._run.is_apart:
            return Observation(time.time_ns())
        run, own = self._run, set[str]()
        if run.is_afresh:
            own = afresh.own_files(self._ledger, shlex.split(run.command), has_components=run.has_components)
            own = {path for path in own if self._ledger.files[path].job != run.number}
        observer = ProjectObserver(
            self._changes, self._ledger, self._local, run.started_ns, own, is_unasked=run.is_unasked
        )
        return observer.observe()

    def _plan(self, seen: Observation, databases: Collection[str]) -> MergePlan:
        if self._run.is_apart:
            return MergePlan([WriteApart([as_created(self._changes, path, new)]) for path, new in self._wanted.items()])
        return plan(self._changes, seen, self._run, databases, is_repeated=self._run.result in self._ledger.results)

    def _needed_files(self) -> dict[str, WrittenEntry]:
        """Only the download shows which of the job's files are databases, so it covers both cases."""
        if self._run.is_apart:
            return self._missing_in_own_folder()
        seen = self._observe()
        needed = self._plan(seen, ()).downloads()
        if seen.possible_databases:
            needed |= self._plan(seen, seen.possible_databases).downloads()
        return needed

    def _missing_in_own_folder(self) -> dict[str, WrittenEntry]:
        folders = RunFolders(self._top, self._changes.start, self._run.start)
        return {
            path: new
            for path, new in sorted(self._changes.written.items())
            if has_new_content(self._changes, path)
            and not self._local.has(folders.place(path, self._run.folder), new.entry)
        }

    def _is_database(self, path: str, seen: Observation) -> bool:
        """By the content of the version here, or of the job's."""
        local = [self._top / member for member in members(path) if member in seen.here]
        entries = [self._wanted[member].entry for member in members(path) if member in self._wanted]
        staged = [self._top / STAGING / entry.object for entry in entries if entry.is_file]
        return any(map(has_header, local + staged))

    def _chunks(self) -> Chunks:
        """Those of the files that the job has renamed or extended need no download."""
        old = ((path, self._changes.uploaded.get(path)) for path in (*self._changes.deleted, *self._wanted))
        return {
            digest: (self._top / path, number * CHUNK_BYTES)
            for path, entry in old
            if entry is not None and entry.is_file and self._local.has(path, entry)
            for number, digest in digests_to_copy(entry.content)
        }

    def _take(self, entry: Entry) -> Path:
        assert self._staging is not None
        return self._staging.take(entry)
