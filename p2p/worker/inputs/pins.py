"""Asks the leader which content a job's URL input must have (`coordination.queue.tables.url_pins`)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from coordination.errors import Refused
from coordination.queue.tables.url_pins import UrlPin
from coordination.retries import JITTERED
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.leader_errors import NO_ANSWER

PinCall = Callable[[str, int, str, UrlPin | None], Awaitable[UrlPin | None]]  # `DispatcherClient.pin_url`


async def ask_leader(call: PinCall, job: LocalJob, url: str, found: UrlPin | None) -> UrlPin | None:
    """Returns the pin, or None if there is none. `found` becomes the pin if it is the first. Waits for a leader."""

    async def ask() -> UrlPin | None:
        try:
            return await call(job.id, job.attempt, job.spec.stored_urls.get(url, url), found)
        except Refused as error:
            if error.status == 404:  # a leader of 0.6.0 pins nothing
                return None
            raise

    return await JITTERED.retry_async(ask, on=NO_ANSWER)
