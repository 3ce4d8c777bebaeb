"""Warns about files that a job has written outside its project, and says how to fetch them.

Only the jobs of ``p2pctl run`` and others with the output ``.`` are observed (`is_like_shell`). Any other job
has declared what to keep, and may write to shared storage on purpose. A container has no such storage, so the
files that were saved from one are reported for any job.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shlex
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from coordination.job_warnings import FILES_OUTSIDE, MOST_NAMED, JobWarning, first_of
from p2p.filestore.freeing.cleaner import size_text
from p2p.job_folder.small_files import write_new
from p2p.runner.containers import unkept
from p2p.runner.linux import processes
from p2p.snapshots.names import is_weights
from p2p.snapshots.writers import inspecting, open_for_writing
from p2p.system.reach import is_within
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.confinement.site import TMP
from p2p.worker.inspection.processes import members
from p2p.worker.machine import job_environment
from p2p.worker.outputs import image_notes
from p2p.worker.outputs.outside_search import MOST_FILES, OutsideFile, Search
from p2p.worker.outputs.undeclared import CPU_SHARE, LARGE_BYTES, UndeclaredFiles, rest_is_scratch

log = logging.getLogger(__name__)

T = TypeVar("T")
SAMPLE_SECONDS = 1.0  # the shortest interval between two samples of open files
FIRST_SEARCH_SECONDS, LONGEST_PAUSE_SECONDS = 15.0, 600.0  # the pause between searches grows with a running job's age
HUNG_SECONDS = 20.0  # a path may lead to a network file system that hangs
MOST_OPENED = 1_000
SCRIPT = "keep-outside"
CONTAINER_SCRIPT = "keep-from-container"


class OutsideFiles:
    def __init__(
        self, node: UndeclaredFiles, runner_pid: Callable[[], int | None], attempts: Mapping[Key, LocalJob]
    ) -> None:
        self._node, self._runner_pid = node, runner_pid
        self._attempts = attempts

    def _jobs(self) -> list[LocalJob]:
        return list(self._attempts.values())

    async def watch(self) -> None:
        """Samples the open files of running jobs, and warns about large files and weights while a job runs."""

        async def sample_and_check() -> float:
            jobs = [job for job in self._jobs() if job.is_running and job.spec.is_like_shell]
            pause = await asyncio.to_thread(self.sample, jobs) if jobs else SAMPLE_SECONDS
            for job in jobs:
                await self.check(job)
            return pause

        await run_periodically(sample_and_check, SAMPLE_SECONDS, wait_first=True)

    def sample(self, jobs: Collection[LocalJob]) -> float:
        """Returns the seconds until the next sample. Blocks."""
        cpu_before, by_key = time.thread_time(), {job.key: job for job in jobs}
        for process, key in members({job.pid: job.key for job in jobs if job.pid}, self._runner_pid()):
            job = by_key[key]
            with inspecting(process.pid, job.user):
                descriptors = list(open_for_writing(process.pid))
            for descriptor in descriptors:
                if not is_within(path := os.fsdecode(descriptor.shown), (job.directory, "/dev")):
                    job.outside.opened.pop(path, None)
                    job.outside.opened[path] = None
            job.outside.opened = dict.fromkeys(list(job.outside.opened)[-MOST_OPENED:])
        return max(SAMPLE_SECONDS, (time.thread_time() - cpu_before) / CPU_SHARE)

    async def check(self, job: LocalJob) -> None:
        """Updates the warning of a running job, if that is due."""
        self._note_company(job)
        age = time.time() - (job.started_ms or 0) / 1000
        if job.is_running and not job.spec.recurring and age >= max(job.outside.search_at_age, FIRST_SEARCH_SECONDS):
            job.outside.search_at_age = age + min(age, LONGEST_PAUSE_SECONDS)
            job.heartbeat.outside_warning = await _unless_hung(job, lambda: self._while_running(job)) or ""

    async def warnings(self, job: LocalJob, ended_ms: int | None, *, owes_outputs: bool = True) -> list[JobWarning]:
        """Those of a finished attempt. For `owes_outputs`, see `rest_is_scratch`."""
        if job.started_ms is None:
            return []
        found: list[JobWarning] = []
        if job.spec.image:
            found += await _unless_hung(job, lambda: self._from_container(job)) or []
        if job.spec.is_like_shell:
            self._note_company(job)
            found += await _unless_hung(job, lambda: self._at_end(job, ended_ms or _now_ms(), owes_outputs)) or []
        return found

    def _note_company(self, job: LocalJob) -> None:
        for other in self._jobs() if job.confinement is not None else ():
            if other is not job and other.home == job.home and other.started_ms is not None:
                job.outside.is_alone = other.outside.is_alone = False

    def _while_running(self, job: LocalJob) -> str:
        found = self._search(job, _now_ms())
        if sum(file.size for file in found) < LARGE_BYTES and not any(
            is_weights(os.fsencode(file.path)) for file in found
        ):
            return ""
        places = _summary(_by_place(job, found))
        return job.reportable(f"files outside the project are in no snapshot, and will not come back: {places}")

    def _at_end(self, job: LocalJob, ended_ms: int, owes_outputs: bool) -> list[JobWarning]:
        if rest_is_scratch(job, owes_outputs=owes_outputs) or not (found := self._search(job, ended_ms)):
            return []
        node, places, work = self._node, _by_place(job, found), os.path.realpath(job.work)
        is_inside = any(is_within(file.path, [work]) for file in found)
        where = "where no file is kept" if is_inside else "outside the project"
        text = f"{_summary(places)}, written {where}, on node {node.node} (host {node.host})"
        if len(found) >= MOST_FILES:
            text += f". The search stopped after {MOST_FILES:,} files"
        text += self._advice(job, found, SCRIPT)
        return [FILES_OUTSIDE(text, node=node.node, paths=list(places), **_expected_back(job, found))]

    def _from_container(self, job: LocalJob) -> list[JobWarning]:
        if not (sizes := job.act(image_notes.copied_files, job)):
            return []
        node, top, paths = self._node, f"{os.path.realpath(job.folder)}/{unkept.COPIES}", list(sizes)
        text = f"{image_notes.named_with_advice(job, paths)}, written in the container and saved on node {node.node}"
        text += self._advice(
            job, [OutsideFile(top + path, size, top) for path, size in sizes.items()], CONTAINER_SCRIPT
        )
        return [FILES_OUTSIDE(text, node=node.node, paths=paths[:MOST_NAMED])]

    def _search(self, job: LocalJob, until_ms: int) -> list[OutsideFile]:
        search, seen = Search(job, until_ms), job.outside
        temporary = None if job.confinement is None else Path(job.confinement.temporary)
        found = job.act(
            lambda: search.files(list(seen.opened), is_alone=seen.is_alone),
            reads=temporary if temporary is not None and not temporary.is_symlink() else None,
        )
        of_others = self._open_in_others(job) if found else ()
        return [file for file in found if file.path not in of_others]

    def _open_in_others(self, job: LocalJob) -> set[str]:
        """The files that other programs have open for writing, or that other jobs had."""
        own = members({job.pid: job.key}, self._runner_pid()) if job.pid and not job.ended else []
        pids = {process.pid for process in processes.scan()} - {process.pid for process, _ in own}
        paths = {os.fsdecode(descriptor.shown) for pid in pids for descriptor in open_for_writing(pid)}
        paths.update(*(list(other.outside.opened) for other in self._jobs() if other is not job))
        return paths.difference(list(job.outside.opened))

    def _advice(self, job: LocalJob, found: Sequence[OutsideFile], name: str) -> str:
        """A member's next job can read its user's directories, but not the folder of this attempt."""
        own = os.path.realpath(job.folder)
        is_closed = job.confinement is not None and any(is_within(file.path, [own]) for file in found)
        try:
            if job.confinement is None or is_closed:
                script = job.act(_write_script, job.folder / name, [file.path for file in found])
            else:
                folder = Path(job.confinement.home, ".cache/p2p-kept", job.folder.name)
                script = job.act(_write_script, folder / name, [_for_next_job(job, file.path) for file in found])
        except OSError as error:
            log.warning("job %s, attempt %d: cannot write %s: %s", *job.key, name, error)
            return ""
        who = "An admin can fetch them with" if is_closed else "To fetch them, run"
        return f". {who}: {self._node.fetch_command(script)}"


async def _unless_hung(job: LocalJob, search: Callable[[], T]) -> T | None:
    """None if the search hangs or fails, which must not affect the job. A hung thread would block a pool for ever."""
    if job.outside.has_hung:
        return None
    result = Future[T | None]()
    result.set_running_or_notify_cancel()

    def work() -> None:
        try:
            result.set_result(search())
        except Exception:
            log.exception("job %s, attempt %d: the search for files outside its project has failed", *job.key)
            result.set_result(None)

    threading.Thread(target=work, name="outside-files", daemon=True).start()
    with suppress(TimeoutError):
        async with asyncio.timeout(HUNG_SECONDS):
            return await asyncio.wrap_future(result)
    log.warning("job %s, attempt %d: the search for files outside its project hangs", *job.key)
    job.outside.has_hung = True
    return None


def _expected_back(job: LocalJob, found: Sequence[OutsideFile]) -> dict[str, list[str]]:
    """The files that a shell would have left on the user's own machine, unlike those on shared storage. Those
    `beside` the project never get there. Those `at_home` do if the user's machine has the node's home."""
    folder, home = os.path.realpath(job.folder), os.path.realpath(job.home or job_environment.home())
    temporary = [TMP, *([job.confinement.temporary] if job.confinement else [])]
    paths = [file.path for file in found if is_weights(os.fsencode(file.path)) or not is_within(file.path, temporary)]
    beside = [file.path for file in found if is_within(file.path, [folder]) and not is_within(file.path, temporary[1:])]
    return {"beside": beside, "at_home": [path for path in paths if is_within(path, [home, *temporary])]}


def _by_place(job: LocalJob, found: Iterable[OutsideFile]) -> dict[str, list[OutsideFile]]:
    """Groups files by the deepest directory that has all those of one start, the largest group first."""
    by_start = defaultdict(list)
    for file in found:
        by_start[file.start].append(file)
    groups = sorted(by_start.values(), key=lambda group: -sum(file.size for file in group))
    return {_for_next_job(job, os.path.commonpath([file.path for file in group])): group for group in groups}


def _summary(places: dict[str, list[OutsideFile]]) -> str:
    described = []
    for place, group in places.items():
        size = size_text(sum(file.size for file in group))
        described.append(f"{place!r} ({size})" if len(group) == 1 else f"{place!r} ({len(group):,} files, {size})")
    return first_of(described)


def _for_next_job(job: LocalJob, path: str) -> str:
    """The path at which another job of the same user finds this file."""
    of = job.confinement
    if of is not None and is_within(path, [of.temporary]) and TMP in of.site.private(()):
        return TMP + path[len(of.temporary) :]
    return path


def _write_script(script: Path, paths: Sequence[str]) -> Path:
    """The script copies the files to the outputs of the job that runs it."""
    base, listing = os.path.commonpath([Path(path).parent for path in paths]), script.with_suffix(".list")
    script.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_new(listing, b"".join(os.fsencode(path[len(base) :].lstrip("/")) + b"\0" for path in paths))
    copy = f'xargs -0 cp -p --parents -t "$P2P_OUTPUT_DIR" -- < {shlex.quote(str(listing))}'
    write_new(script, os.fsencode(f"cd {shlex.quote(base)} && {copy}\n"))
    return script


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
