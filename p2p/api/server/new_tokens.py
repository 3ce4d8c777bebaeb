"""Handles a token that is missing from this node's copy of the access records, and may have just been issued.

Only a leader that a majority confirms can show that such a token is invalid. Without one, the response is 503, which
clients retry.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress

from aiohttp import web

from p2p.access import cluster_token, untrusted, users
from p2p.api.server.context import Context, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.forward import LOOK_SECONDS, seconds_left
from p2p.cluster.transient import TRANSIENT_ERRORS

LONGEST_SECONDS = 3.0  # enough for most elections
MAX_WAITING = 256  # each holds a socket
# The forms in which users' tokens, and the credentials of invited machines and pools' machines, are issued.
_ISSUED = re.compile(rf"{users.PREFIX}[0-9a-f]{{64}}|{untrusted.PREFIX}([\w-]{{43}}|[0-9a-f]{{64}})", re.ASCII)


class NewTokens:
    """Use it only on the event loop."""

    def __init__(self) -> None:
        self._waiting = 0

    async def look_up(self, request: web.Request, given: str, is_known: Callable[[], object], *, patient: bool) -> None:
        """Returns when the token `is_known`, or is certainly invalid. If `patient`, waits for a leader. Raises Problem
        (503)."""
        node = context(request)
        is_revoked = (users.TOKEN, cluster_token.digest(given)) in node.access.deleted
        cannot_be_new = is_revoked or not _ISSUED.fullmatch(given)
        self._waiting += 1
        try:
            async with asyncio.timeout(min(seconds_left(request), LONGEST_SECONDS)):
                while not (await _catch_up(node) or is_known() or cannot_be_new):
                    if not patient or self._waiting > MAX_WAITING:
                        raise TimeoutError
                    await node.leadership.change(LOOK_SECONDS)
        except TimeoutError:
            if not (is_known() or cannot_be_new):
                detail = "this node does not know the token, which cannot be verified without a leader; try again"
                raise ProblemError(503, detail, field="Authorization") from None
        finally:
            self._waiting -= 1


async def _catch_up(node: Context) -> bool:
    """Returns whether the copy now has every change that was acknowledged before this call."""
    with suppress(*TRANSIENT_ERRORS):
        if node.dispatcher.leads:
            await node.read_index()  # a deposed leader lacks the changes of its successor
        return await node.access.refresh()
    return False
