"""Chooses the image of an attempt: the one that its submission's tag was first resolved to.

The leader keeps that *pin* (`coordination.leader.submitting.image_tags`). A node that has the image does not contact
the registry. The tag is pulled again only if the registry has deleted the image, or if it came from no registry.

Another image may have other code. If the registry has deleted the image, a member of an array therefore fails, and so
does every attempt after a job's first. A retry by hand releases the pin. A service takes the new image, because it must
keep running.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

from coordination.errors import Refused
from coordination.jobs.values import images
from coordination.jobs.values.images import Pin
from p2p.features.containers.pulls import ImagePuller, Pulled, PullFailed
from p2p.filestore.fetching.shared_work import SharedWork
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.credentials.job_secrets import Retrying

PROGRESS_SECONDS = 1.0
MOST_REMEMBERED = 256  # arrays

AskLeader = Callable[[str, int, Pin | None, bool], Awaitable[Pin | None]]  # `DispatcherClient.pin_image`


class Pinning:
    """Use on the event loop. Its methods raise PullFailed."""

    def __init__(self, node: str, ask: AskLeader, until_answered: Retrying) -> None:
        self._node, self._ask, self._until_answered = node, ask, until_answered
        self._pulls = SharedWork[Pulled]()
        self._pulling: dict[str, ImagePuller] = {}  # by the key of `_pulls`
        self._of_arrays: dict[str, tuple[Pin | None, Pulled]] = {}  # what the last member was to use, and has used

    async def likely_image(self, job: LocalJob, client: ImagePuller) -> Pulled:
        """For a prefetch, which decides nothing."""
        return await self._get(job, client, await self._pin(job, client))

    async def image(self, job: LocalJob, client: ImagePuller) -> Pulled:
        pin, array = await self._pin(job, client), job.spec.array["id"] if job.spec.array else ""
        known = self._of_arrays.get(array) if job.attempt == 1 else None  # it may have been deleted from the engine
        pulled = known[1] if known and known[0] == pin else await self._get(job, client, pin)
        if pin is None and (pin := await self._pin(job, client, pulled)) and not self._is(pulled, pin):
            pulled = await self._get(job, client, pin)  # another node was first
        if pin is not None and not pin.is_own and not self._is(pulled, pin):
            _check_may_change_image(job, pin)
        if array:
            self._of_arrays = dict([*self._of_arrays.items(), (array, (pin, pulled))][-MOST_REMEMBERED:])
        if pin is not None and not self._is(pulled, pin):
            kept = await self._pin(job, client, pulled, replaces=True)
            if kept == pin and not pulled.problem:  # as on an untrusted node, so the job's record does not say it
                pulled = pulled._replace(problem=f"this node could not get {pin.name}, and used what the tag names")
            if job.nodes > 1 and not pin.is_own:  # other members may have started in the old image
                raise PullFailed(f"the registry no longer has its image {pin.name}; a retry uses {pulled.digest}")
        return pulled

    def _is(self, pulled: Pulled, pin: Pin) -> bool:
        return pin.is_same(pulled.pin(self._node))

    async def _pin(
        self, job: LocalJob, client: ImagePuller, pulled: Pulled | None = None, *, replaces: bool = False
    ) -> Pin | None:
        async def ask() -> Pin | None:
            try:
                return await self._ask(job.id, job.attempt, pulled.pin(self._node) if pulled else None, replaces)
            except Refused as error:
                if error.status == 422:  # the job runs without a pin
                    return None
                raise

        pin: Pin | None = None if images.is_pinned(client.reference) else await self._until_answered(ask)
        return pin

    async def _get(self, job: LocalJob, client: ImagePuller, pin: Pin | None) -> Pulled:
        """The image `pin`, or else what the tag names now."""
        if pin is None:
            return await self._shared(job, client, "", client.pull)
        if found := await client.find(pin):
            return found._replace(problem=pin.problem)
        try:
            if pin.digest:
                pulled = await self._shared(job, client, pin.digest, partial(client.pull_digest, pin.digest))
                return pulled._replace(problem=pin.problem)
        except PullFailed as error:
            if not (pin.is_own or error.is_missing):
                raise
        pulled = await self._shared(job, client, "", client.pull)
        if pulled.is_own and not pin.is_own:
            raise PullFailed(f"the registry no longer has its image {pin.name}, and {pulled.problem}")
        return pulled

    async def _shared(
        self, job: LocalJob, client: ImagePuller, digest: str, pull: Callable[[], Coroutine[Any, Any, Pulled]]
    ) -> Pulled:
        """Jobs that need the same pull wait for one, and each shows its progress."""
        key = f"{client.reference} {digest} {hash(client.login)} {job.confined_user}"

        async def work() -> Pulled:
            self._pulling[key] = client
            try:
                return await pull()
            finally:
                del self._pulling[key]

        async def show() -> None:
            progress = self._pulling[key].output.progress if key in self._pulling else ""
            job.doing = f"pulling its image {client.reference}" + (f" ({progress})" if progress else "")

        shown = asyncio.create_task(run_periodically(show, PROGRESS_SECONDS), name=f"pull-of-{job.id}")
        try:
            return await self._pulls.result(key, work)
        finally:
            shown.cancel()
            job.doing = ""


def _check_may_change_image(job: LocalJob, deleted: Pin) -> None:
    """The runs of an array must be comparable. An earlier attempt may have saved its state where no snapshot shows it,
    such as on shared storage, so every later attempt counts as resuming."""
    if job.spec.array:
        remedy = f"to use what the tag names now, submit the array again, or run p2pctl retry {job.id}"
        raise PullFailed(f"the registry no longer has the image of its array, {deleted.name}; {remedy}")
    if job.attempt > 1 and not job.spec.service:
        remedy = f"to continue in what the tag names now, run p2pctl retry {job.id}"
        raise PullFailed(f"the registry no longer has the image of its earlier attempts, {deleted.name}; {remedy}")
