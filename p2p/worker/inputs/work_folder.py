"""Builds the directory that a job starts in: a private copy of its ``working_dir``, with its environment and inputs.

Decides for each input whether it is an overlay mount (`p2p.worker.folders.overlays`) or a private copy
(`p2p.worker.inputs.copies`). Either way the job sees regular files, and its writes reach no other job.

Hard links to the store are not used, because no way of protecting them works on every host. Their owner can undo a
read-only mode, and the immutable flag needs root outside Docker. Dropping CAP_DAC_OVERRIDE does not stop chmod, and
breaks package managers. Landlock cannot forbid writes to existing files while it allows them to new ones. A read-only
bind mount needs the same privileges as an overlay, and forbids new files.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.values import ignored_files
from p2p.filestore.freeing.cleaner import NoRoom
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.remote_fetch import is_remote, shown
from p2p.filestore.storing.shared_folder import SINGLE
from p2p.filestore.storing.store import Missing
from p2p.filestore.storing.unpack import fill, unpack
from p2p.filestore.tree_cache import TreeCache
from p2p.snapshots.listing import project_manifest, uploaded_project, volume
from p2p.system.job_user import acting
from p2p.transfer.durable import delete
from p2p.transfer.sending.omitted import STEP_OUTPUT
from p2p.transfer.times import Times
from p2p.transfer.tree import MAX_BYTES, BadTree, Tree
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import InputSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.records import Preparation
from p2p.worker.folders import overlays
from p2p.worker.hooks import WorkerHooks
from p2p.worker.inputs import copies, env_files, input_times, mounted_times, source_trees, windows
from p2p.worker.inputs.copies import InputCopies, disk_bytes
from p2p.worker.inputs.hub_caches import HubCaches
from p2p.worker.inputs.input_paths import PathBlocked, make_parents, remove_conflicts
from p2p.worker.inputs.input_times import TimesReader
from p2p.worker.inputs.remote import Pins, RemoteInputs
from p2p.worker.inputs.window_copies import InputWindow, WindowCopies
from p2p.worker.outputs.changes import start_folder
from p2p.worker.workspace import ignored_copies, input_notes, mount_rules
from p2p.worker.workspace.input_notes import InputNotes

log = logging.getLogger(__name__)

LARGE_AT_ONCE = 4  # jobs whose large inputs are placed concurrently; the other file threads stay free


class NotPrepared(Exception):
    """The job's directory cannot be built. The message is for the job's author."""


@contextmanager
def placing(job: LocalJob, prefix: str, *explained: type[Exception]) -> Iterator[None]:
    """Deletes the job's directory after any error, because a partial copy may be large. The `explained` errors become
    NotPrepared, with `prefix` before their message."""
    try:
        yield
    except BaseException as error:
        delete(job.work)
        if isinstance(error, explained):
            raise NotPrepared(f"{prefix}{error}") from None
        raise


class WorkFolders:
    """Use on the event loop. The synchronous methods block, and may run on any thread."""

    def __init__(
        self,
        files: NodeFiles,
        cache: TreeCache,
        allocations: Allocations,
        hooks: WorkerHooks,
        remote: RemoteInputs,
        hub: HubCaches,
        pins: Pins | None = None,
    ) -> None:
        self._files, self.cache, self._allocations, self._hooks = files, cache, allocations, hooks
        self.copies = InputCopies(files.store, allocations.folder, lambda: {job.folder.name for job in self._running()})
        self._window_copies = WindowCopies(allocations, files.store.has)
        self.windows = windows.Windows(files, self.copies, self._window_copies)
        self.copies.free_others = self._window_copies.free
        cache.in_use.append(self._roots_in_use)
        self._remote, self._pins = remote, pins
        self.hub = hub
        self._large = asyncio.Semaphore(LARGE_AT_ONCE)

    def _running(self) -> list[LocalJob]:
        return [job for job in list(self._allocations.jobs.values()) if not job.ended]

    async def input_roots(self, job: LocalJob, pins: Pins | None = None) -> dict[str, str]:
        """The trees of the job's inputs, by path, without its windows. Downloads URLs and times. Raises NotPrepared
        and Unavailable."""
        if job.user is not None:
            _check_urls(job)
        brought = await self._remote.brought(job, pins)
        await input_times.download(self._files, [*brought.values(), *job.spec.in_place_sources])
        return {
            path: await self._root_of(job_input)
            for path, job_input in sorted(brought.items())
            if windows.is_tree(job_input)
        }

    async def _root_of(self, given: InputSpec) -> str:
        if "trees" in given:
            return await source_trees.root_of(self._files, given)
        return given.get("root") or await self._files.run(windows.empty_root, self._files.store)

    async def make(self, job: LocalJob) -> Preparation | None:
        """Builds `job.work` if the job has a working directory or inputs, and sets `job.launch.mounts`."""
        its_windows = windows.of(job)
        root, inputs = job.spec.working_dir, await self.input_roots(job, self._pins)
        in_place = {
            _giver(source): await source_trees.root_of(self._files, source) for source in job.spec.in_place_sources
        }
        if root is None and not inputs and not in_place and not its_windows:
            return None
        warnings: list[JobWarning] = []
        roots = list(filter(None, [root, job.spec.project, *inputs.values(), *in_place.values()]))
        for more_tries in (True, True, False):
            for needed in roots:
                await self._files.ensure(needed)
            await self.windows.fetch(its_windows.values())
            stop = threading.Event()
            try:
                await self._files.run(self._lay_out, job, root, [*inputs.values(), *in_place.values()])
                await self._hooks.setup.install(job, inputs, stop)
                if STEP_OUTPUT in job.spec.not_sent:
                    await self._files.run(job.act, _make_output_folders, job)
                if in_place:
                    async with self._large if self._has_large(in_place) else nullcontext():
                        await self._files.run(self._merge_sources, job, in_place, stop)
                if inputs or its_windows:
                    async with self._large if its_windows or self._has_large(inputs) else nullcontext():
                        await self._files.run(self.place_inputs, job, {**inputs, **its_windows}, stop)
                    warnings = await self._show_in_hub_cache(job, inputs)
                if ignored_files.VARIABLE in job.spec.env and not job.spec.image:
                    async with self._large:
                        await self._files.run(self._add_ignored_files, job, stop)
                break
            except Missing:  # some of it was corrupt on this disk, and only that is fetched again
                if not more_tries:
                    raise
                versions = (row[1] for window in its_windows.values() for row in window.rows)
                await self._files.run(self._files.store.check_all, [*roots, *versions])  # they may have lost files too
            finally:
                stop.set()  # cancelling this task does not stop its thread
                self._hooks.setup.release(job)
        if job.spec.project:
            await self._files.run(project_manifest.settle, job.spec, job.directory)
        return Preparation(warnings) if warnings else None

    async def _show_in_hub_cache(self, job: LocalJob, roots: Mapping[str, str]) -> list[JobWarning]:
        if revisions := self._remote.revisions(job):
            trees = {path: await self._files.run(self._files.listed, roots[path]) for path in revisions}
            placed = [(revisions[at], trees[at], job.work / at) for at in trees]
            return await self._files.run(self.hub.show, job, placed)
        return []

    def _has_large(self, inputs: Mapping[str, str]) -> bool:
        found = filter(None, map(self._files.store.find, inputs.values()))
        return any(held.data_bytes >= copies.LARGE_BYTES for held in found)

    def _make_room(self, roots: Iterable[str | None]) -> None:
        trees = filter(None, map(self._files.store.find, filter(None, roots)))
        self._files.room.free_for_jobs(sum(held.files for held in trees))

    def _lay_out(self, job: LocalJob, root: str | None, later_roots: Iterable[str]) -> None:
        self._make_room([root, *later_roots])
        store, work = self._files.store, job.work
        was_interrupted = os.access(job.directory, os.F_OK)
        job.make_folder()
        job.launch.mounts, job.launch.variables = [], {}
        if was_interrupted:
            delete(work)
            with acting(job.user):
                (job.folder / input_notes.FILE).unlink(missing_ok=True)
        if root is None:
            with acting(job.user):
                work.mkdir()
            return
        with store.using(root) as tree, placing(job, "", PathBlocked):
            job.act(unpack if tree.is_single_file else fill, tree, work, store.copy_object)
            if job.spec.env_files:
                job.act(env_files.write, work, job.spec.env_files)
            self._set_times(job, tree)
            if job.spec.project and (job.folder / uploaded_project.FILE).exists():
                job.act(volume.check_upload, job, tree)

    def _set_times(self, job: LocalJob, uploaded: Tree) -> None:
        store = self._files.store
        if job.spec.project:
            with placing(job, "", BadTree), store.using(job.spec.project) as manifest:
                if not manifest.is_single_file or manifest.size > MAX_BYTES:
                    raise BadTree("its project is not a manifest")
                job.act(project_manifest.apply, job, uploaded, store.read_file(manifest.entries[0]))

    def _merge_sources(self, job: LocalJob, roots: Mapping[str, str], stop: threading.Event) -> None:
        """Copies the outputs of the sources at ``.`` over the working directory. `roots` are by job. Later jobs do not
        reuse the copies, because they may become this job's outputs."""
        with placing(job, "the outputs of its sources cannot be placed: ", PathBlocked, NoRoom), ExitStack() as using:
            trees = {id: using.enter_context(self._files.store.using(root)) for id, root in roots.items()}
            # A shell for a finished job gets that job's outputs last, on top of the files that it started with.
            if not job.spec.interactive and (problem := source_trees.collision(trees)):
                raise NotPrepared(problem)
            target = job.act(make_parents, job.work, os.fsdecode(start_folder(job)) + "/.")
            reader = TimesReader(self._files.store)
            sources = {_giver(source): source for source in job.spec.in_place_sources}
            for id, tree in trees.items():
                job.act(remove_conflicts, tree, target)
                job.act(partial(self.copies.place, times=reader.of_input(sources[id], tree)), tree, target, None, stop)
        if reader.has_failed:
            with acting(job.user):
                notes = input_notes.read(job.folder)
                notes.warnings.append(input_times.warning("."))
                input_notes.write(job.folder, notes)
        if job.spec.project and job.spec.working_dir:
            # Otherwise the job would seem to have changed the uploaded files that these replaced.
            with placing(job, ""), self._files.store.using(job.spec.working_dir) as uploaded:
                self._set_times(job, uploaded)

    def _add_ignored_files(self, job: LocalJob, stop: threading.Event) -> None:
        with placing(job, f"{ignored_files.VARIABLE} is invalid: ", ValueError, RecursionError):
            job.act(ignored_copies.add, job, stop)

    def place_inputs(self, job: LocalJob, inputs: Mapping[str, str | InputWindow], stop: threading.Event) -> None:
        """`inputs` are roots and windows, by path."""
        with acting(job.user):
            notes = input_notes.read(job.folder)
        for path, given in sorted(inputs.items()):  # a directory before what is inside it
            if isinstance(given, InputWindow):
                self._place_window(job, path, given, notes, stop)
                continue
            with placing(job, "", PathBlocked), self._files.store.using(given) as tree:
                self._place(job, path, tree, notes, stop)
        with acting(job.user):
            input_notes.write(job.folder, notes)

    def _place_window(
        self, job: LocalJob, path: str, window: InputWindow, notes: InputNotes, stop: threading.Event
    ) -> None:
        no_room = f"there is not enough disk space for the input {path!r}: "
        reader = TimesReader(self._files.store)
        with placing(job, "", PathBlocked), placing(job, no_room, NoRoom):
            _note_replaced(notes, path, self.windows.place(job, path, window, reader, stop))
        if reader.has_failed:
            notes.warnings.append(input_times.warning(path))

    def _place(self, job: LocalJob, path: str, tree: Tree, notes: InputNotes, stop: threading.Event) -> None:
        target = job.act(make_parents, job.work, path)
        _note_replaced(notes, path, job.act(remove_conflicts, tree, target))
        reader = TimesReader(self._files.store)
        times = reader.of_input(job.spec.inputs.get(path, {}), tree)
        if reader.has_failed:
            notes.warnings.append(input_times.warning(path))
        place = partial(self.copies.place, attempt=self._reusing(job), stop=stop, user=job.confined_user)
        mode, obstacle = mount_rules.mode_of(job), ""
        large = disk_bytes(tree, self._files.store) >= copies.LARGE_BYTES
        if mode == "overlay" or (mode == "auto" and large and not self.copies.can_clone(tree, job.folder)):
            obstacle = mount_rules.obstacle_to_input(job, path, tree, mode) or self._mount(job, tree, target, times)
            if not obstacle:
                notes.mounted[path] = tree.root
                if times and (problem := mounted_times.correct(job, self._files.store, tree, target, times, place)):
                    notes.warnings.append(f"{path!r} {problem}")
                return
        try:
            written = job.act(partial(place, times=times), tree, target)
        except NoRoom as error:
            why = f". It is not mounted because {obstacle}" if obstacle else ""
            raise NotPrepared(f"there is not enough disk space for the input {path!r}: {error}{why}") from None
        if obstacle and (mode == "overlay" or written >= copies.LARGE_BYTES):
            text = f"{path!r} was copied ({written / 1e9:.1f} GB), not mounted, because {obstacle}"
            log.warning("job %s: the input %s", job.id, text)
            if mode == "overlay" or not job.spec.recurring:  # nothing is lost, and the node's log has the cause
                notes.warnings.append(text)

    def _mount(self, job: LocalJob, tree: Tree, target: Path, times: Times) -> str:
        """Adds an overlay to `job.launch.mounts`. Returns why this host cannot mount one, or "". Blocks."""
        scratch = mount_rules.next_scratch(job)
        problem = overlays.probe(self._files.store.folders.resolve(), scratch)
        delete(scratch)
        if problem:
            return f"the host of {self._allocations.node} does not allow overlay mounts ({problem})"
        lower = self._files.store.shared_folder(tree, times).resolve()
        if tree.is_single_file:
            lower /= SINGLE.decode()
            target.touch()
        else:
            target.mkdir(exist_ok=True)
        job.launch.mounts.append(overlays.OverlayMount(str(lower), str(target), str(scratch)))
        return ""

    def _reusing(self, job: LocalJob) -> str | None:
        """The attempt whose copies later jobs may take over. None for a build, and for a folder that the job user
        controls, out of which root must not move files."""
        return job.folder.name if job.user is None and job.folder.parent == self._allocations.folder else None

    def _roots_in_use(self) -> set[str]:
        """The trees that running jobs have mounted, also since before this node's start. Blocks."""
        roots = self._hooks.setup.roots_in_use()
        for job in self._running():
            if job.user is None and (job.spec.inputs or job.spec.working_dir):
                roots.update(input_notes.read(job.folder).mounted.values())
        return roots

    def tidy(self) -> None:
        """Deletes the remains of builds and unused copies, and marks mounted trees as used. Blocks."""
        self._hooks.setup.tidy()
        for root in self._roots_in_use():
            self._files.store.touch(root)
        try:
            self._window_copies.tidy()
            self.copies.tidy()
        except OSError as error:
            log.warning("cannot tidy the copies of inputs: %s", error)


def _giver(source: InputSpec) -> str:
    """The job whose outputs a source has."""
    return source.get("member", source["job"])


def _note_replaced(notes: InputNotes, path: str, conflicts: list[str]) -> None:
    if replaced := [repr(f"{path}/{below}" if below else path) for below in conflicts]:
        notes.warnings.append(f"{path!r} replaced {job_warnings.first_of(replaced)} in the job's directory")


def _make_output_folders(job: LocalJob) -> None:
    """Creates the directories that were left out of the upload with the declared outputs in them."""
    for pattern in job.spec.not_sent[STEP_OUTPUT]:
        with suppress(PathBlocked):  # the job's setup has put something else there
            make_parents(job.work, pattern)


def _check_urls(job: LocalJob) -> None:
    """The node downloads URLs with its own permissions, so it must not be asked for its own files."""
    for given in job.spec.inputs.values():
        if "url" in given and not is_remote(given["url"]):
            raise NotPrepared(
                f"{shown(given['url'])}: a node with work.job_user fetches only from HTTP servers and cloud storage; "
                "read the file in the job, or upload it with p2pctl files put"
            )
