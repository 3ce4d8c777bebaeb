"""Keeps the followed folders of this node's attempts up to date (docs/internals/snapshots.md)."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from functools import partial

from coordination.job_warnings import NOT_DELIVERED, first_of
from coordination.leader.components.following import Source
from p2p.features.components.followed_folder import FollowedFolder
from p2p.filestore.node_files import NodeFiles
from p2p.transfer.download import Unavailable
from p2p.worker.agent.dispatcher_client import DispatcherClient
from p2p.worker.hooks import AttemptHook
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.local_job import LocalJob
from p2p.worker.snapshots.followed import Save
from p2p.worker.snapshots.job_snapshots import JobSnapshots
from p2p.worker.snapshots.restoring import member_trees
from p2p.worker.snapshots.writers import JobWriters

POLL_SECONDS, AGAIN_SECONDS = 1.0, 5.0  # the second after a failure
POLLS_PER_SECOND = 200  # of all copies of a component


class Followers(AttemptHook):
    def __init__(self, files: NodeFiles, leader: DispatcherClient, snapshots: JobSnapshots) -> None:
        self._files, self._leader, self._snapshots = files, leader, snapshots

    def _folder(self, job: LocalJob, path: str) -> FollowedFolder:
        return FollowedFolder(job, path, JobWriters(partial(self._snapshots.processes, job), job.pausing).paused)

    async def add_files(self, job: LocalJob) -> None:
        for path in job.spec.followed if not job.cwd.is_relative_to(job.folder) else ():
            await self._files.run(job.make_folder)
            await self._files.run(job.act, self._folder(job, path).mark_as_source)

    async def before_start(self, job: LocalJob) -> None:
        for path in job.spec.follows:
            job.doing = f"receiving the followed folder {path!r}"
            await self._files.run(job.make_folder)
            await self._files.run(job.act, self._folder(job, path).prepare)
            self._files.spawn(self._follow(job, path, tried := asyncio.Event()), f"follow-{job.id}")
            await tried.wait()
            job.doing = ""

    def watch(self, job: LocalJob) -> None:
        for path in job.spec.follows if not job.outcome.last_checks else ():  # it was adopted
            self._files.spawn(self._follow(job, path, asyncio.Event()), f"follow-{job.id}")

    async def _follow(self, job: LocalJob, path: str, tried: asyncio.Event) -> None:
        folder, has, skipped = self._folder(job, path), dict[str, Source](), set[str]()
        least = max(POLL_SECONDS, (job.spec.array["size"] if job.spec.array else 1) / POLLS_PER_SECOND)
        job.outcome.last_checks.append(partial(job.act, folder.not_kept))
        while not job.ended:
            files, failures, seconds = self._files, list[str](), least
            with suppress(*NO_ANSWER):
                sources = await self._leader.followed(files.node, *job.key, path)
                new = {one.name: one for one in sources if has.get(one.name) != one}
                await member_trees.for_each((one.root for one in new.values()), partial(self._download, failures))
                lacking = {one.job for one in new.values() if not files.store.has(one.root)}  # a gang comes whole
                new, began = {name: one for name, one in new.items() if one.job not in lacking}, time.monotonic()
                try:
                    skipped.update(await files.run(self._deliver, folder, new.values()) if new else ())
                    old, has, seconds = has, has | new, max(least, time.monotonic() - began)
                    for name in old.keys() & new.keys() if files.peers.is_untrusted else ():
                        await files.old.drop(old[name].root)  # on other nodes, the source has that done
                except BlockingIOError:  # another follower in the same directory
                    await asyncio.sleep(least)
                    continue
                except Exception as error:  # the job, or an untrusted node, may have written anything
                    failures.append(str(error))
                problems = first_of([text[:500] for text in (*failures, *sorted(skipped))])
                missing = [NOT_DELIVERED(f"in {path!r}: {problems}", path=path)] if problems else []
                if not failures or path in job.outcome.follow_warnings:  # the start waits for a second try
                    tried.set()
                job.outcome.follow_warnings[path] = [*missing, *folder.warnings()]
            await asyncio.sleep(AGAIN_SECONDS if failures else seconds)

    async def _download(self, failures: list[str], root: str) -> None:
        try:
            await self._files.ensure(root)
        except (Unavailable, OSError) as error:
            failures.append(str(error))

    def _deliver(self, folder: FollowedFolder, sources: Iterable[Source]) -> list[str]:
        """Returns what the sources could not include. Blocks."""
        with ExitStack() as using:
            store = self._files.store
            saves = [Save.read(one, using.enter_context(store.using(one.root)), store) for one in sources]
            if not folder.job.ended:
                folder.job.act(folder.deliver, saves, store, self._files.make_room)
        return [str(text) for save in saves for text in save.skipped]
