"""Fetches and places the inputs that are windows, such as ``games@last2000``. Each version gets a folder of its own.

The versions stay separate trees, because a combined tree would be a new one for every job. A window is always a private
copy. Most of it comes from the previous job with that window (`window_copies`), and the rest from the store.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from p2p.filestore.freeing.cleaner import NoRoom, size_text
from p2p.filestore.many_trees import NotFetched, ensure_all
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Missing, Store
from p2p.transfer.download import Unavailable
from p2p.transfer.times import Times
from p2p.transfer.tree import Tree, tree_of
from p2p.worker.attempt.job_spec import InputSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.inputs import copies
from p2p.worker.inputs.copies import InputCopies
from p2p.worker.inputs.input_paths import make_parents, remove_conflicts
from p2p.worker.inputs.input_times import TimesReader
from p2p.worker.inputs.window_copies import InputWindow, PlacedVersion, WindowCopies, WindowVersion, fingerprint

WRITTEN_TOGETHER = 100  # versions whose trees are in memory at the same time
EMPTY = tree_of([])


def is_tree(given: InputSpec) -> bool:
    """Whether an input is one known tree. ``NAME@latest`` is the empty tree while the name has no version."""
    return "root" in given or "trees" in given or (given.get("choice") == "latest" and "window" in given)


def of(job: LocalJob) -> dict[str, InputWindow]:
    """The job's windows, by path. Raises Unavailable for a job in its stored form, which lists no versions."""
    windows = {}
    for path, given in job.spec.inputs.items():
        if is_tree(given) or "url" in given:
            continue
        if "window" not in given:
            raise Unavailable(f"the leader has not sent the versions of the input {path!r}")
        windows[path] = InputWindow(given["name"], given.get("choice", ""), given["window"])
    return windows


def empty_root(store: Store) -> str:
    """Blocks."""
    store.add(EMPTY, {}, link=False)
    return EMPTY.root


class Windows:
    """Use `fetch` on the event loop. `place` blocks."""

    def __init__(self, files: NodeFiles, copier: InputCopies, earlier: WindowCopies) -> None:
        self._files, self._store = files, files.store
        self._copier, self._earlier = copier, earlier

    async def fetch(self, windows: Iterable[InputWindow]) -> None:
        """Downloads the versions that this node lacks. Raises Unavailable."""
        for window in windows:
            lacking = await self._files.run(self._lacking, window)
            try:
                await ensure_all(self._files, list(lacking))
            except NotFetched as error:
                raise Unavailable(f"{window.name}@{lacking[error.root]} cannot be fetched: {error}") from None

    def _lacking(self, window: InputWindow) -> dict[str, int]:
        """A version for each root that is not here. The others are marked as used, so no download displaces them."""
        lacking = {}
        for number, root, *_ in window.rows:
            if self._store.has(root):
                self._store.touch(root)
            else:
                lacking[root] = number
        return lacking

    def place(
        self, job: LocalJob, path: str, window: InputWindow, reader: TimesReader, stop: threading.Event
    ) -> list[str]:
        """Writes a window at `path` in the job's directory. Returns the files that it has replaced, relative to `path`.
        Raises PathBlocked, Missing, NoRoom and Stopped."""
        target = job.act(make_parents, job.work, path)
        replaced = job.act(remove_conflicts, EMPTY, target)
        occupied = job.act(_make_folder, target)
        versions = [WindowVersion(row) for row in window.rows]
        placed = self._earlier.take_over(
            job, window, [version for version in versions if version.folder not in occupied], target
        )
        rest = window._replace(rows=[version.row for version in versions if version.folder not in placed])
        written, conflicts = self.write(job, rest, target, stop, reader)
        placed |= {folder: version for folder, version in written.items() if folder not in occupied}
        self._earlier.record(job, window, target, placed, is_reusable=self._copier.detects_writes())
        return replaced + conflicts

    def write(
        self, job: LocalJob, window: InputWindow, target: Path, stop: threading.Event, reader: TimesReader | None = None
    ) -> tuple[dict[str, PlacedVersion], list[str]]:
        """Copies versions from the store into `target`. Returns and raises as `_write` and `place` do."""
        versions, reader = [WindowVersion(row) for row in window.rows], reader or TimesReader(self._store)
        placed, replaced = dict[str, PlacedVersion](), list[str]()
        self._make_room(versions)
        for at in range(0, len(versions), WRITTEN_TOGETHER):
            with ExitStack() as stack:
                some = versions[at : at + WRITTEN_TOGETHER]
                trees = [(version, self._use(window, version, stack)) for version in some]
                times = {version.number: reader.of_tree(tree, version.times) for version, tree in trees}
                written, conflicts = job.act(self._write, window, trees, times, target, stop)
            placed |= written
            replaced += conflicts
        return placed, replaced

    def _make_room(self, versions: Sequence[WindowVersion]) -> None:
        held = filter(None, (self._store.find(version.root) for version in versions))
        size = sum(tree.data_bytes + (tree.files + 1) * copies.BLOCK_BYTES for tree in held)
        if size >= copies.REUSED_BYTES and (lacking := self._copier.free(size + copies.RESERVE_BYTES)):
            raise NoRoom(f"a private copy needs {size_text(size)}, and the disk is {size_text(lacking)} short")

    def _use(self, window: InputWindow, version: WindowVersion, stack: ExitStack) -> Tree:
        try:
            return stack.enter_context(self._store.using(version.root))
        except Missing as error:
            raise Missing(f"{window.name}@{version.number}: {error}") from None

    def _write(
        self,
        window: InputWindow,
        trees: Sequence[tuple[WindowVersion, Tree]],
        times: Mapping[int, Times],
        target: Path,
        stop: threading.Event,
    ) -> tuple[Mapping[str, PlacedVersion], list[str]]:
        """Copies versions from the store. Returns by folder those that a later job may take over, and the paths that
        they have replaced. `times` are by version."""
        written, replaced = {}, []
        for version, tree in trees:
            folder = target / version.folder
            laid_out, own = _in_folder(tree, window.name), times[version.number]
            if own and tree.is_single_file:
                own = {laid_out.entries[0].path: own[b""]}
            replaced += [f"{version.folder}/{below}".rstrip("/") for below in remove_conflicts(laid_out, folder)]
            try:
                self._copier.place(laid_out, folder, None, stop, times=own)
            except Missing as error:
                raise Missing(f"{window.name}@{version.number}: {error}") from None
            if not version.times or _may_pass_on(folder, own):
                written[version.folder] = PlacedVersion(version, fingerprint(str(folder)))
        return written, replaced


def _may_pass_on(folder: Path, times: Times) -> bool:
    """A version whose times were unavailable is copied again, so that the next job gets them or a warning."""
    ctime_ns = folder.lstat().st_ctime_ns
    return bool(times) and all(copies.shows_writes(mtime_ns, ctime_ns) for mtime_ns in times.values())


def _make_folder(target: Path) -> set[str]:
    """Returns the names that the job's project, or an input above this one, already has there."""
    target.mkdir(exist_ok=True)
    return {path.name for path in target.iterdir()}


def _in_folder(tree: Tree, name: str) -> Tree:
    """A version that is a single file gets the last part of the name."""
    if not tree.is_single_file:
        return tree
    return tree_of([tree.entries[0]._replace(path=os.fsencode(name.rpartition("/")[2]))])
