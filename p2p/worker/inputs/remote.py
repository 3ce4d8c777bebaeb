"""Gets the content of URL inputs, through the cache of trees. One node downloads it, and the others copy it.

Before a job starts, the cached copy is revalidated unless some node has done that within the last minute. A node that
fails asks others to try (`url_helpers`). If they fail too, so does the attempt, unless the URL names a commit.

The first attempt of a job or an array pins what it has found (`coordination.queue.tables.url_pins`). All others get
that content without a check, or fail.
"""

from __future__ import annotations

import json
import logging
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from config.urls import is_of_hub
from coordination.causes import INPUT_NOT_FOUND
from coordination.errors import Refused
from coordination.jobs.lane import url_tag
from coordination.migrations import url_record
from coordination.queue.tables.url_pins import UrlPin
from coordination.retries import JITTERED
from p2p.filestore.fetching.shared_work import SharedWork
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.remote_fetch import BUSY, MISNAMED, NO_ROOM, NOT_FOUND, UNREACHABLE, Revision, shown
from p2p.filestore.tree_cache import Cached, TreeCache, WantedTree
from p2p.transfer.content import digest_of
from p2p.transfer.download import Unavailable
from p2p.worker.attempt.job_spec import InputSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import CannotStart, Denied
from p2p.worker.inputs import hub_urls, url_access, url_scope
from p2p.worker.inputs.confined_fetch import DENIED
from p2p.worker.inputs.hub_download import HubDownload, HubRequest
from p2p.worker.inputs.hub_listing import commit_of
from p2p.worker.inputs.url_access import OF_NODE, PUBLIC, UrlAccess
from p2p.worker.inputs.url_download import DownloadFailed, download
from p2p.worker.inputs.url_helpers import Errands, Helpers, NotHelped
from p2p.worker.leader_errors import NO_ANSWER

log = logging.getLogger(__name__)

FRESH_SECONDS = 60.0  # for which a check holds
MOST_RELATED = 2  # other inputs from the same repository that are searched for files; each may be read in full
LABEL = "input "  # in the cache, before the URL

Pins = Callable[[LocalJob, str, UrlPin | None], Awaitable[UrlPin | None]]  # see `ask_leader_for_pin`
PinCall = Callable[[str, int, str, UrlPin | None], Awaitable[UrlPin | None]]  # `DispatcherClient.pin_url`


class InputNotFound(CannotStart):
    """The hub reported to every node that reached it that the input does not exist."""

    def __init__(self, message: str) -> None:
        super().__init__(message, INPUT_NOT_FOUND)


class CachedUrl(NamedTuple):
    """The cached content of a URL. For `mark`, see `remote_fetch`."""

    root: str
    mark: str
    checked_at: float  # unix seconds

    @classmethod
    def of(cls, cached: Cached) -> CachedUrl:
        return cls(cached.root, *json.loads(cached.note)[:2])

    def checked_now(self) -> Cached:
        return self._replace(checked_at=time.time()).packed()

    def packed(self) -> Cached:
        return Cached(self.root, json.dumps([self.mark, self.checked_at]).encode())

    def is_fresh(self) -> bool:
        """Another node's clock may be ahead."""
        return abs(time.time() - self.checked_at) < FRESH_SECONDS


@dataclass
class _Remote:
    """A URL while this node gets it."""

    url: str
    key: str
    shared: bool
    access: UrlAccess
    jobs: list[LocalJob] = field(default_factory=list)  # that wait for it
    doing: str = ""
    root: str = ""  # once it is here
    newest: CachedUrl | None = None  # of the copies seen on any node

    def accept(self, cached: Cached) -> bool:
        copy = CachedUrl.of(cached)
        if self.newest is None or copy.checked_at > self.newest.checked_at:
            self.newest = copy
        return copy.is_fresh()

    @property
    def label(self) -> str:
        return LABEL + shown(self.url)

    @property
    def wanted(self) -> WantedTree:
        return WantedTree(self.key, self.label, self.shared, self.accept, url_tag(self.url), self.report, replaces=True)

    def report(self, doing: str) -> None:
        self.doing = doing
        for job in self.jobs:
            job.doing = doing

    def report_helper(self, node: str) -> None:
        self.report(f"waiting for node {node} to prepare its {self.label}")


def _cannot_change(url: str, copy: CachedUrl) -> bool:
    """Whether the URL names the very commit that the copy is from."""
    if not hub_urls.is_repository(url) or not (commit := commit_of(copy.mark)):
        return False
    return any(location.revision.lower() == commit for location in hub_urls.locations(url))


def _may_share_pin(job: LocalJob, remote: _Remote) -> bool:
    """Whether all jobs with this key may have the pinned content. The attempt that downloaded it may have had more
    rights: those of its node, or the job's own token."""
    if remote.access == OF_NODE:
        return url_access.with_own_credentials(job, remote.url) is None
    return remote.access != PUBLIC


class RemoteInputs:
    """Use on the event loop. Also downloads for other nodes."""

    def __init__(self, files: NodeFiles, cache: TreeCache) -> None:
        self._files, self._cache = files, cache
        self._fetches, self._remotes = SharedWork[Cached](), dict[str, _Remote]()  # by key
        self._given: list[tuple[LocalJob, str, CachedUrl]] = []  # what jobs have got, with its URL
        self._helpers = Helpers(files)
        self.errands = Errands(self._for_other_node)
        cache.in_use.append(self._in_use)

    def _in_use(self) -> list[str]:
        """Runs on any thread."""
        arriving = [remote.root for remote in list(self._remotes.values())]
        return arriving + [copy.root for job, _, copy in self._given if not job.ended]

    async def brought(self, job: LocalJob, pins: Pins | None = None) -> dict[str, InputSpec]:
        """Fetches the URL inputs, and returns all inputs with the roots of their trees. Without `pins`, as for a
        prefetch, each has its present content. Raises Unavailable and CannotStart."""
        return {
            path: {**job_input, "root": await self._root_for(job, job_input["url"], pins)}
            if "url" in job_input
            else job_input
            for path, job_input in job.spec.inputs.items()
        }

    def _remote(self, url: str, access: UrlAccess) -> _Remote:
        shared = self._files.settings.share_urls and url_scope.is_same_everywhere(url, os.environ)
        return _Remote(url, url_scope.key_of(url, os.environ, access.scope), shared, access)

    def revisions(self, job: LocalJob) -> dict[str, Revision]:
        """Those of the job's ``hf://`` inputs, by path. A mark may have none."""
        ends = {url: copy.mark.partition(" ")[2] for owner, url, copy in self._given if owner is job and is_of_hub(url)}
        return {
            path: json.loads(end)
            for path, job_input in job.spec.inputs.items()
            if (end := ends.get(job_input.get("url", "")))
        }

    async def _root_for(self, job: LocalJob, url: str, pins: Pins | None) -> str:
        access = await self._files.run(url_access.of, job, url) if job.spec.confined else OF_NODE
        if pins is None:
            return (await self._present(job, url, access)).root
        remote, pin = self._remote(url, access), await pins(job, url, None)
        if pin is not None and await self._has_got(job, remote, pin):
            return pin.root
        present = await self._present(job, url, access)
        pin = pin or await pins(job, url, UrlPin(present.root, present.mark))
        if pin is None or pin.root == present.root:
            return present.root
        if await self._has_got(job, remote, pin):  # another member was faster, or a node has returned
            return pin.root
        where = "no node can provide" if remote.shared else "this node does not have"
        raise Unavailable(
            f"{shown(url)} has other content than an earlier attempt or run of this job got, and {where} that "
            "content. To use the present content, submit the job again"
        )

    async def _has_got(self, job: LocalJob, remote: _Remote, pin: UrlPin) -> bool:
        """Gives the job its pinned content without asking the server, if that is possible."""
        entries = self._cache.entries(remote.key)
        if pin.is_trusted:
            copy = CachedUrl(pin.root, pin.mark, 0.0)
        elif own := [cached for cached in entries if cached.root == pin.root]:
            copy = CachedUrl.of(own[0])
        else:
            return False
        self._give(job, remote.url, copy)  # so that it is not deleted meanwhile
        if self._files.store.has(pin.root):
            return True
        if not remote.shared or not await self._files.is_on_a_node(pin.root):
            return False
        job.doing = f"copying its {remote.label} from another node"
        try:
            await self._files.ensure(pin.root)
        except Unavailable:
            return False
        finally:
            job.doing = ""
        if not entries and _may_share_pin(job, remote):  # later jobs revalidate it
            await self._cache.add(remote.wanted, copy.packed())
        return True

    def _give(self, job: LocalJob, url: str, copy: CachedUrl) -> None:
        self._given = [*(given for given in self._given if not given[0].ended), (job, url, copy)]

    async def _present(self, job: LocalJob, url: str, access: UrlAccess) -> CachedUrl:
        """An unconfined job's own token is used only where the node's rights fail, so that users share other models."""
        own = url_access.with_own_credentials(job, url) if access == OF_NODE and is_of_hub(url) else None
        if own is not None and not self._cache.entries(self._remote(url, own).key):
            with suppress(Unavailable, InputNotFound):
                return await self._checked(job, self._remote(url, access))
        return await self._checked(job, self._remote(url, own or access))

    async def _checked(self, job: LocalJob, remote: _Remote) -> CachedUrl:
        url, remote = remote.url, self._remotes.setdefault(remote.key, remote)
        remote.jobs.append(job)
        job.doing = remote.doing or f"checking its {remote.label}"
        try:
            copy = CachedUrl.of(await self._fetches.result(remote.key, partial(self._bring, remote)))
            self._give(job, url, copy)
            return copy
        finally:
            job.doing, remote.jobs = "", [other for other in remote.jobs if other is not job]
            if not remote.jobs:
                del self._remotes[remote.key]

    async def _bring(self, remote: _Remote) -> Cached:
        may_ask, others = remote.shared and remote.access in (OF_NODE, PUBLIC) and bool(self._files.others()), ""
        try:
            return await self._get(remote, partial(self._download, remote, probe=may_ask))
        except DownloadFailed as error:
            failure = error
        if failure.cause == DENIED:
            raise Denied(f"its input {shown(remote.url)} is not downloaded for a confined job: {failure}")
        if failure.cause == NO_ROOM:  # a helper's copy would need the same room, and a cached one is outdated
            raise failure
        causes: set[str] = set()  # of the failures on other nodes
        if may_ask and failure.cause not in (NOT_FOUND, BUSY):  # each helper would wait for a busy server again
            try:
                node, cached = await self._helpers.ask(remote.key, remote.url, remote.report_helper, failure.cause)
                return await self._get(remote, partial(self._adopt, remote, CachedUrl.of(cached), node))
            except Unavailable as error:
                others = f"; {error}"
                causes = error.causes if isinstance(error, NotHelped) else {""}
        if remote.newest is not None and _cannot_change(remote.url, remote.newest):
            log.warning("using the cached copy: %s", failure)
            with suppress(Unavailable):
                return await self._get(remote, partial(self._adopt, remote, remote.newest))
        advice = url_access.advice(remote.url, remote.access)
        if {failure.cause, *causes} - {UNREACHABLE} == {MISNAMED} and not self._skips_other_logins(remote):
            details = "" if failure.cause == MISNAMED else others
            raise InputNotFound(f"{failure}{details}{advice}")
        if failure.cause == UNREACHABLE:  # so far this node has only tried to connect once
            try:
                return await self._get(remote, partial(self._download, remote, probe=False))
            except DownloadFailed as error:
                failure = error
        if failure.cause == NO_ROOM:
            raise failure
        unused = ". Its cached copy is not used, because it may be outdated" if remote.newest else ""
        parts = str(failure), others, advice, unused
        raise Unavailable("".join(part.removesuffix(".") for part in parts))

    def _skips_other_logins(self, remote: _Remote) -> bool:
        """Whether a retry on another node may have rights that this attempt could not ask for."""
        return remote.access == OF_NODE and not self._files.settings.share_urls and bool(self._files.others())

    async def _for_other_node(self, key: str, url: str) -> Cached:
        """The key shows whether it is for a confined job, so a node that knows no such jobs refuses it."""
        remote = self._remote(url, OF_NODE)
        remote = remote if remote.key == key else self._remote(url, PUBLIC)
        if not remote.shared or remote.key != key:
            raise DownloadFailed("it does not share this URL, or is set up for another server")
        return await self._get(remote, partial(self._download, remote, probe=True))

    async def _get(self, remote: _Remote, make: Callable[[], Awaitable[Cached]]) -> Cached:
        cached = await self._cache.get(remote.wanted, make)
        remote.root = cached.root
        return cached

    async def _download(self, remote: _Remote, *, probe: bool) -> Cached:
        """Asks the server, which sends the content only if no node has it."""
        remote.report(f"checking its {remote.label}")
        if remote.access == OF_NODE:
            remote.newest = remote.newest or await self._files.run(self._migrated, remote.url)
        known = remote.newest
        fetch = partial(self._fetch, remote, probe=probe)
        if probe and self._helpers.are_needed_for(remote.url):
            raise DownloadFailed(f"{shown(remote.url)}: this node could not download from there recently", UNREACHABLE)
        root, mark = await fetch(known.mark if known else "")
        if root is None and known is not None:
            if await self._files.is_on_a_node(known.root):  # a copy would wait a minute for a dead node
                with suppress(Unavailable):
                    return await self._adopt(remote, known._replace(mark=mark))
            root, mark = await fetch("")
        if root is None:
            raise DownloadFailed(f"{shown(remote.url)}: the server sent no content")
        return CachedUrl(root, mark, 0.0).checked_now()

    async def _fetch(self, remote: _Remote, mark: str, *, probe: bool) -> tuple[str | None, str]:
        url = remote.url
        if not hub_urls.is_repository(url):
            return await download(self._files, url, mark, probe=probe, access=remote.access, report=remote.report)
        previous_root = remote.newest.root if remote.newest else ""
        related_roots = await self._files.run(self._related_roots, remote)
        request = HubRequest(url, remote.key, remote.shared, remote.access, probe, previous_root, related_roots)
        return await HubDownload(self._files, self._cache, request, remote.report).run(mark)

    def _related_roots(self, remote: _Remote) -> list[str]:
        """This node's latest inputs from the same repository that were downloaded with the same rights."""
        roots = []
        for entry in sorted(self._files.store.cached.by_id().values(), key=lambda entry: -entry.used_at):
            url = entry.label.removeprefix(LABEL)
            if hub_urls.are_of_one_repository(url, remote.url) and entry.key == self._remote(url, remote.access).key:
                roots.append(entry.root)
        return [root for root in roots if remote.newest is None or root != remote.newest.root][:MOST_RELATED]

    async def _adopt(self, remote: _Remote, copy: CachedUrl, *nodes: str) -> Cached:
        if not self._files.store.has(copy.root):
            remote.report(f"copying its {remote.label} from another node")
        await self._files.ensure(copy.root, hints=nodes)
        return copy.checked_now()

    def _migrated(self, url: str) -> CachedUrl | None:
        """A copy that is not in the cache of trees, if the store still has it. Blocks."""
        record = url_record.upgraded(self._files.store.folder, digest_of(url.encode()))
        return CachedUrl(*record) if record and self._files.store.has(record[0]) else None


async def ask_leader_for_pin(call: PinCall, job: LocalJob, url: str, found: UrlPin | None) -> UrlPin | None:
    """Returns the content that the job's URL input must have, or None if none is pinned. `found` becomes the pin if it
    is the first. Waits for a leader."""

    async def ask() -> UrlPin | None:
        try:
            return await call(job.id, job.attempt, job.spec.stored_urls.get(url, url), found)
        except Refused as error:
            if error.status == 404:  # a leader of 0.6.0 pins nothing
                return None
            raise

    return await JITTERED.retry_async(ask, on=NO_ANSWER)
