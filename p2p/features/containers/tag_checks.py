"""Finds out for the leader whether a tag still names the image of a job that `cache` would reuse.

A node pulls the tag, because that is the only way to ask a registry that works with every engine, login and mirror.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from aiohttp import web

from coordination.errors import Refused
from coordination.jobs.values import images
from coordination.jobs.values.images import Pin, TagQuery, TagStatus
from p2p.access.untrusted import is_untrusted
from p2p.api.server import relay
from p2p.api.server.bodies import check_query, read_object
from p2p.api.server.context import Context, answer
from p2p.api.server.errors import ProblemError
from p2p.api.server.policy import LOCAL, NODE, Policy, Routes
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable
from p2p.features.containers.launch import Runtime
from p2p.features.containers.pulls import ImagePuller, PullFailed

PATH = "/peer/image_tag"
RESPONSE_SECONDS = 1.0  # of a query's time, for stopping the engine and sending the response
MOST_SECONDS = 60.0

routes = Routes()


class TagChecker:
    """`runtime` returns that of this node, if it runs jobs and has an engine."""

    def __init__(self, context: Context, runtime: Callable[[], Runtime | None]) -> None:
        self._context, self._runtime = context, runtime

    async def ask(self, node: str, query: TagQuery) -> TagStatus:
        """Runs on the leader."""
        if node == self._context.settings.node_id:
            return await self.check_here(query)
        if is_untrusted(self._context.access, node):  # the query may have a registry's password
            return TagStatus(problem=f"node {node}, which pulled the image, is untrusted")
        try:
            found = await relay.ask(self._context, node, PATH, seconds=query.seconds, body=query._asdict())
        except (PeerUnreachable, PeerRefused, Refused):
            return TagStatus(problem=f"node {node}, which pulled the image, does not respond")
        return TagStatus(bool(found["has_moved"]), str(found["problem"]))

    async def check_here(self, query: TagQuery) -> TagStatus:
        if (runtime := self._runtime()) is None:
            return TagStatus(problem=f"node {self._context.settings.node_id} has no container engine")
        return await check(
            ImagePuller(runtime, query.reference, query.login), query.pin, query.seconds - RESPONSE_SECONDS
        )


CHECKER = web.AppKey("tag_checker", TagChecker)


async def check(client: ImagePuller, pin: Pin, seconds: float) -> TagStatus:
    """A new image is not downloaded to its end. That a node with the old one downloads anything shows enough."""
    old = None
    try:
        async with asyncio.timeout(seconds):
            old = await client.find(pin)
            now = (await client.pull(pin)).pin("")
    except PullFailed as error:
        return TagStatus(problem=str(error))
    except TimeoutError:
        if digest := client.output.digest:
            return TagStatus(has_moved=digest != pin.digest)
        if old is not None and client.output.has_downloaded:
            return TagStatus(has_moved=True)
        return TagStatus(problem=f"the pull took more than {seconds:.0f} s")
    if pin.is_same(now) or (now.problem and not pin.is_own):
        return TagStatus(problem=now.problem)
    return TagStatus(has_moved=True)


@routes.post(PATH, Policy(NODE, LOCAL, held=True))
async def check_for_leader(request: web.Request) -> web.Response:
    """Checks whether a tag has moved. The body has the fields of `TagQuery`."""
    check_query(request)
    body = await read_object(request)
    try:
        login = (str(body["login"][0]), str(body["login"][1])) if body["login"] else None
        seconds = min(float(body["seconds"]), MOST_SECONDS)
        query = TagQuery(images.checked(body["reference"]), Pin(*body["pin"]), login, seconds)
    except (KeyError, TypeError, ValueError, IndexError, AttributeError):
        raise ProblemError(400, "is not a valid query for this version", field="(body)") from None
    if not query.pin.is_valid():
        raise ProblemError(400, "must have SHA-256 digests and short texts", field="pin")
    return answer(request, (await request.app[CHECKER].check_here(query))._asdict())
