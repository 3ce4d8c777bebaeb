"""Invites, which let one machine join without SSH (docs/operating/join.md). They are kept on the leader.

An ``invite`` record is named by the SHA-256 of its join token. Its `box` holds the node's key and settings, encrypted
with a key that is derived from the token. Using or revoking an invite deletes the box, and the rest of the record
remains for a week so that a late attempt gets a clear error. The release is a named file until then.

An invite yields the cluster token or a worker's credential (`p2p.access.untrusted`), so it lapses with whatever would
have locked its creator or its node out.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Annotated, Any, Final, Literal, NamedTuple

from typing_extensions import TypedDict

from coordination.access.callers import CALLER, Role
from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c
from coordination.responses import At, says
from p2p.access import untrusted, users
from p2p.access.cluster_token import ClusterToken, digest
from p2p.access.records import AccessRecords, Record, RecordChange
from p2p.access.secret_keys import decrypt, encrypt, key_from
from p2p.cluster import lock_out

KIND = "invite"
PREFIX = "p2pjoin_"
FILES = "p2p-invites/"  # the prefix of the releases' names
State = Literal["open", "used", "revoked", "expired", "lapsed"]
OPEN: Final = "open"
KEPT_SECONDS = 7 * 86_400
AGAIN = "ask an admin for a new line: p2pctl fleet invite {node}"
_WHY = {
    "used": "was already used",
    "revoked": "was revoked, or replaced by a newer one",
    "expired": "has expired",
    "lapsed": "has lapsed, because the cluster token was changed, the node was removed, or its creator lost access",
}


class InviteRecord(TypedDict):
    """An invite, without its token."""

    node: str
    state: Annotated[
        State,
        says("lapsed: the cluster token was rotated, the node was removed, or the creator was revoked or demoted"),
    ]
    by: Annotated[str | None, says("the user who created it")]
    created_at: At
    expires_at: At
    used_from: Annotated[str | None, says("the address of the machine that used it")]
    trusted: Annotated[bool, says("whether the machine gets the cluster token, and not a worker's credential")]


class Invite(NamedTuple):
    """An open invite: the name of its record, the record, and the decrypted box."""

    name: str
    record: Record
    content: dict[str, Any]

    @property
    def is_trusted(self) -> bool:
        return bool(self.record.get("trusted", True))


class Invites:
    """All methods raise Refused, and the changes also OutcomeUnknown."""

    def __init__(self, access: AccessRecords, dispatcher: Dispatcher, token: ClusterToken) -> None:
        self._access, self._dispatcher, self._token = access, dispatcher, token

    async def listing(self) -> list[InviteRecord]:
        records = sorted((await self._access.stored(KIND)).values(), key=lambda record: record["created_at"])
        return [self._shown(record) for record in records]

    async def create(
        self, node: str, seconds: float, release: Record, content: Record, *, trusted: bool
    ) -> tuple[InviteRecord, str]:
        """Replaces the node's open invite. `release` has the `root` and `size` of a tree. Returns the join token
        too."""
        token, now, caller = PREFIX + secrets.token_urlsafe(32), self._now(), CALLER.get()
        record = {
            "node": node,
            "state": OPEN,
            "trusted": trusted,
            "by": caller.name,
            "by_user": caller.via == "token",
            "rotation": self._rotation(),
            "created_at": now,
            "expires_at": now + seconds,
            "closed_at": None,
            "used_from": None,
            "root": release["root"],
            "box": encrypt(key_from(token, KIND), json.dumps(content).encode(), self._label()),
        }
        await self._tidy(replaced=node)
        await self._access.change(RecordChange(KIND, digest(token), record, None))
        name, now_ms = _file_name(digest(token)), self._dispatcher.now_ms()
        await self._dispatcher.propose(c.PutFiles(now_ms, name, release["root"], release["size"], 1, KIND, (), 0, 1))
        return self._shown(record), token

    async def revoke(self, node: str) -> InviteRecord:
        for name, record in (await self._access.stored(KIND)).items():
            if record["node"] == node and record["state"] == OPEN:
                return self._shown(await self._close(name, record, "revoked"))
        raise Refused(404, f"there is no unused invite for {node[:80]!r}", field="node")

    @asynccontextmanager
    async def ending(self, user: str) -> AsyncIterator[dict[str, RecordChange]]:
        """Gives the changes that end a user's unused invites, by node. Journal them with the change of that user."""
        own = {
            name: invite
            for name, invite in (await self._access.stored(KIND)).items()
            if (invite["state"], invite["by_user"], invite["by"]) == (OPEN, True, user)
            and invite["expires_at"] > self._now()
        }
        yield {
            invite["node"]: RecordChange(KIND, name, self._closed(invite, "lapsed"), invite)
            for name, invite in own.items()
        }
        for name in own:
            await self._drop_release(name)

    async def find(self, token: str) -> Invite:
        """Raises Refused (401) unless the token belongs to an open invite."""
        name = digest(token)
        record = (await self._access.stored(KIND, name)).get(name)
        if record is None:
            raise Refused(401, "this cluster has no such join token; copy the whole line again, or ask for a new one")
        state = self._state(record)
        if state == OPEN and (clear := decrypt(key_from(token, KIND), record["box"], self._label())) is not None:
            return Invite(name, record, json.loads(clear))
        why = _WHY["lapsed" if state == OPEN else state] + (f" from {at}" if (at := record["used_from"]) else "")
        raise Refused(401, f"the invite for {record['node']} {why}; {AGAIN.format(node=record['node'])}")

    async def use(self, invite: Invite, address: str) -> str:
        """Returns the node's token, and ends any worker's credential that the node had before. Of concurrent calls, one
        succeeds and the others raise Refused (409)."""
        node, credential = invite.record["node"], untrusted.PREFIX + secrets.token_urlsafe(32)
        if not invite.is_trusted:
            await self._close(invite.name, invite.record, "used", address, untrusted.issuing(node, credential))
            return credential
        await self._close(invite.name, invite.record, "used", address, RecordChange(untrusted.KIND, node, None))
        assert self._token.current is not None, "an invite is bound to the cluster token"
        return self._token.current

    async def _close(
        self, name: str, record: Record, state: str, address: str | None = None, *also: RecordChange
    ) -> Record:
        closed = self._closed(record, state, address)
        try:
            await self._access.change(RecordChange(KIND, name, closed, record), *also)
        except Refused as error:
            if error.field != "name":
                raise
            raise Refused(409, f"the invite for {record['node']} was used or revoked just now") from None
        await self._drop_release(name)
        return closed

    def _closed(self, record: Record, state: str, address: str | None = None) -> Record:
        return {**record, "state": state, "closed_at": self._now(), "used_from": address, "box": None}

    async def _drop_release(self, name: str) -> None:
        with suppress(Refused, OutcomeUnknown):  # the invite is closed, so this failure must not fail the request
            await self._dispatcher.propose(c.DropFiles(self._dispatcher.now_ms(), _file_name(name), 0))

    async def _tidy(self, replaced: str) -> None:
        """Closes the invites that cannot be used and that of the node `replaced`, and deletes old records."""
        for name, record in (await self._access.stored(KIND)).items():
            state = self._state(record)
            if record["state"] == OPEN and (state != OPEN or record["node"] == replaced):
                await self._close(name, record, "revoked" if state == OPEN else state)
            elif record["state"] != OPEN and record["closed_at"] + KEPT_SECONDS < self._now():
                await self._access.change(RecordChange(KIND, name, None))

    def _state(self, record: Record) -> State:
        stored: State = record["state"]
        if stored != OPEN:
            return stored
        if record["expires_at"] <= self._now():
            return "expired"
        removal = self._access.get(lock_out.KIND, record["node"])
        has_lapsed = (
            record["rotation"] != self._rotation()
            or (record["by_user"] and users.role_of(self._access, record["by"]) is not Role.ADMIN)
            or (removal is not None and removal["removed_at"] > record["created_at"])
        )
        return "lapsed" if has_lapsed else OPEN

    def _shown(self, record: Record) -> InviteRecord:
        return {
            "state": self._state(record),
            "node": record["node"],
            "by": record["by"],
            "created_at": record["created_at"],
            "expires_at": record["expires_at"],
            "used_from": record["used_from"],
            "trusted": record.get("trusted", True),
        }

    def _rotation(self) -> str | None:
        return None if self._token.digests is None else str(self._token.digests["current"])

    def _label(self) -> str:
        """Binds a box to the cluster token, which can also be changed without a rotation while all nodes are down."""
        return digest(self._token.current or "")

    def _now(self) -> float:
        return self._dispatcher.now_ms() / 1000


def _file_name(name: str) -> str:
    return FILES + name[:12]
