"""The Hugging Face caches of jobs that have an image or ``hf://`` inputs. Other jobs get nothing from the node.

**An input is never copied into a cache that other jobs read**, because they may lack the right to it. An attempt with
``hf://`` inputs therefore gets a *view*: a cache made of symbolic links to its inputs and to the job's usual cache. The
library accepts a file in ``snapshots`` without a blob, online and offline. `work_folder` has `HubCaches.show` build the
view, and `HubCaches.run` moves the job's own downloads to its usual cache afterwards.

Only a job with a view gets HF_HUB_CACHE, because that variable hides an HF_HOME that the program sets. A container
therefore reaches its user's cache through a link in the usual place. If every input has a path, the program may not
need the variable. After a cache miss, `coordination.leader.retrying.retry_decision` repeats such a job without it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

from config.urls import default_path
from coordination import job_warnings
from coordination.job_warnings import JobWarning
from p2p.filestore.freeing.package_caches import Deletable
from p2p.filestore.remote_fetch import Revision
from p2p.job_folder import job_moves
from p2p.job_folder.folder_layout import HUB_VIEW
from p2p.runner.containers import hub_home
from p2p.runner.containers.hub_home import link_entries
from p2p.system.tasks import run_periodically
from p2p.transfer.content import digest_of
from p2p.transfer.durable import delete
from p2p.transfer.tree import Tree
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement import homes
from p2p.worker.hooks import AttemptHook
from p2p.worker.machine import job_environment

log = logging.getLogger(__name__)

FOLDER = "hf-cache"  # in the storage folder
CHECK_SECONDS = 1.0
# Errors of huggingface_hub and transformers. Both use a cached file if the hub denies access.
_CACHE_MISS = re.compile(
    r"(LocalEntryNotFound|GatedRepo|RepositoryNotFound)Error|OfflineModeIsEnabled|find (it|them) in the cached files"
    r"|Can't load (tokenizer|image processor|feature extractor) for"
)

Placed = tuple[Revision, Tree, Path]  # an input, and where the job has it


def cache_of_user(storage: Path, job: LocalJob) -> Path:
    """For jobs in images. No job can replace the directory above it with a link, so that one is safe to mount."""
    owner = job.spec.user, job.spec.confined, job.user and job.user.uid
    return storage / FOLDER / digest_of(ascii(owner).encode()).hex()[:32] / homes.CACHE


class HubCaches(AttemptHook):
    """`jobs` returns the attempts on this node, on any thread. The synchronous methods block, except `watch`."""

    def __init__(self, storage: Path, jobs: Callable[[], Collection[LocalJob]]) -> None:
        self._top, self._jobs, self._with_view = storage, jobs, list[LocalJob]()

    async def prepare(self, job: LocalJob) -> None:
        if job.spec.image:
            await asyncio.to_thread(self._make_folder, job)

    def _make_folder(self, job: LocalJob) -> None:
        (folder := cache_of_user(self._top, job).parent).mkdir(mode=0o700, parents=True, exist_ok=True)
        if job.user is not None:
            folder.parent.chmod(0o711)
            job.user.make_folder(folder)

    def show(self, job: LocalJob, inputs: list[Placed]) -> list[JobWarning]:
        """Adds inputs to the job's cache, or returns a warning that says why not. Raises OSError."""
        if own := sorted(job.spec.env.keys() & {*hub_home.CHOOSING, "HOME"}):
            return [job_warnings.INPUTS(f"hf:// inputs are not in its cache, because the job sets {own[0]}")]
        if job.spec.own_hub_cache:
            text = "it was run again without their HF_HUB_CACHE, because it did not find a file there"
            return [job_warnings.INPUTS(f"{text} ({_advice(job)})")]
        view = self._on_view(job, build_view, inputs)
        # With shared blobs, the library would link one repository to a folder that only this view has.
        job.launch.variables |= {hub_home.VARIABLE: str(view), "HF_HUB_DISABLE_SHARED_BLOBS": "1"}
        job.launch.variables |= {} if job.spec.image else hub_home.variables(view, _inherited(job))
        return []

    def _on_view(self, job: LocalJob, work: Callable[..., None], *more: object) -> Path:
        """Calls `work` with the job's view, which it returns, and with the cache that the job would use without one."""
        view, of_user = job.folder / HUB_VIEW / "hub", cache_of_user(self._top, job)
        usual = of_user if job.spec.image else hub_home.locate(_inherited(job), job.cwd)
        job.act(work, view, usual, *more, writes=of_user.parent if job.spec.image else None)
        return view

    def watch(self, job: LocalJob) -> None:
        if any(job_input.get("url", "").startswith("hf://") for job_input in job.spec.inputs.values()):
            self._with_view.append(job)

    async def run(self) -> None:
        """Moves the downloads of finished jobs from their views into their caches. No start waits for that."""

        async def keep_all() -> None:
            for job in [job for job in self._with_view if job.ended]:
                self._with_view.remove(job)
                try:
                    await asyncio.to_thread(self._on_view, job, keep_downloads)
                except (OSError, RuntimeError) as error:  # the latter for a loop of links, or very deep directories
                    log.warning("the Hugging Face downloads of job %s are not kept: %s", job.id, error)

        await run_periodically(keep_all, CHECK_SECONDS, wait_first=True)

    def measure(self) -> list[Deletable]:
        return homes.caches(self._top / FOLDER, lambda: [str(cache_of_user(self._top, j).parent) for j in self._jobs()])


def may_hide_own_cache(job: LocalJob) -> bool:
    """Whether the attempt got HF_HUB_CACHE, although the job has chosen a path for each input. Blocks."""
    inputs = job.spec.inputs
    if not inputs or job.spec.own_hub_cache:
        return False
    has_paths = all(path != default_path(source.get("url", "")) for path, source in inputs.items())
    return has_paths and os.path.lexists(job.folder / HUB_VIEW)


def explain(job: LocalJob, output: str) -> list[job_warnings.JobWarning]:
    """The warning for a failed attempt whose `output` shows a cache miss."""
    if not _CACHE_MISS.search(output):
        return []
    return [job_warnings.HUB_CACHE_MISS(f"they set HF_HUB_CACHE, which overrides HF_HOME ({_advice(job)})")]


def _advice(job: LocalJob) -> str:
    return f"if the program sets HF_HOME, pass it with {job.spec.spelling.option('--env')} too"


def _inherited(job: LocalJob) -> dict[str, str]:
    names = () if job.spec.confined else (*hub_home.NAMING, "HF_HOME", *["XDG_CACHE_HOME"] * (job.user is None))
    env = {name: os.path.expandvars(os.environ[name]) for name in names if name in os.environ}
    return env | {"HOME": job.home or job_environment.home()}


# -- a job's view ------------------------------------------------------------------------------------------------------
#
# These functions block, and run with the job's rights.


def build_view(view: Path, base: Path, inputs: list[Placed]) -> None:
    delete(view.parent)  # which has the view's refs
    with suppress(OSError):  # the cache may be read-only
        (base / ".locks").mkdir(parents=True, exist_ok=True)
    link_entries(base, view)
    for (folder, name, commit, inside), tree, place in inputs:
        for file in (os.fsdecode(entry.path) for entry in tree.entries if entry.is_file):
            _link(view / folder / "snapshots" / commit / inside / file, place / file, view)
        if (absent := view / folder / ".no_exist").is_symlink():  # a stale note there would hide a file of the input
            absent.unlink()
        if (
            name != commit
        ):  # a link, so that `keep_downloads` leaves it alone, and private, because the library rewrites it
            ref = view.parent / secrets.token_hex(8)
            ref.write_text(_without_loss(view / folder, name, commit) if inside else commit, encoding="ascii")
            _link(view / folder / "refs" / name, ref, view)


def _without_loss(top: Path, name: str, commit: str) -> str:
    """The commit for a ref if an input has only some files. It stays the cached one if that has others."""
    with suppress(OSError, ValueError):
        old, new = (
            top / "snapshots" / revision for revision in ((top / "refs" / name).read_text(encoding="ascii"), commit)
        )
        if old.parent == new.parent and any(not (new / path.relative_to(old)).exists() for path in old.rglob("*")):
            return old.name
    return commit


def _link(path: Path, target: Path, view: Path) -> None:
    """A link above `path` first becomes a directory of links, so that nothing is written through it."""
    for folder in (view / above for above in reversed(path.relative_to(view).parents)):
        if folder.is_symlink():
            source = folder.readlink()
            folder.unlink()
            link_entries(source, folder)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.symlink_to(os.path.relpath(target, path.parent))


def keep_downloads(view: Path, base: Path) -> None:
    """Moves what a finished job has downloaded to `base`. Replaces nothing there."""
    for top in (top for top in view.glob("*--*") if top == top.resolve()):
        own = sorted(path for path in top.rglob("*") if _is_own(path, top))  # blobs come before the links to them
        has_snapshot = any(path.is_relative_to(top / "snapshots") for path in own)  # or the library calls it corrupt
        for source in own if has_snapshot else ():
            if not os.path.lexists(target := base / source.relative_to(view)):
                target.parent.mkdir(parents=True, exist_ok=True)
                draft = target.with_name(f"{secrets.token_hex(8)}.incomplete")  # it may be copied to another disk
                try:
                    job_moves.move(source, draft)
                    draft.rename(target)
                finally:
                    draft.unlink(missing_ok=True)


def _is_own(path: Path, top: Path) -> bool:
    if path.is_symlink():
        return Path(os.path.normpath(path.parent / path.readlink())).is_relative_to(top)
    return path.is_file() and path.suffix not in (".incomplete", ".lock")
