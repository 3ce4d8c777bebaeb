"""Users and their tokens, which are access records (`p2p.access.records`).

A ``user`` record has the role. A ``token`` record is named by the token's SHA-256, and has the user and the expiry
time. Tokens are 256 random bits, so a slow password hash would add nothing.

A user's `JOBS_AFTER` ends the credentials of the jobs that were submitted earlier under that name. It is set when a
removed name is added again, and when an admin stops the user's jobs.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from typing import Annotated, NamedTuple, NotRequired

from typing_extensions import TypedDict

from config.access import USER_PREFIX
from coordination.access.callers import Role, RoleName
from coordination.errors import Refused
from coordination.jobs.ids import id_time_ms
from coordination.queue.tables import access as access_table
from coordination.responses import At, says
from p2p.access import cluster_token
from p2p.access.records import AccessRecords, Record, RecordChange

USER, TOKEN = access_table.USER, "token"
REMOVED = "removed_user"  # tells a removed user's jobs from those that the cluster token submitted under any name
EMAIL = "email"  # the address for a user's notifications
JOBS_AFTER = "jobs_after"  # unix seconds
PREFIX = USER_PREFIX
NAME = r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}"
RESERVED = frozenset({"populator"})  # the `user` of jobs that the cluster itself submits
ID_CHARS = 8  # a token's public id is the start of its hash
MAX_TOKENS = 20  # per user


Expiry = Annotated[float | None, says("unix seconds; null if the token does not expire")]


class UserToken(TypedDict):
    """A user's token, without its secret text."""

    id: Annotated[str, says("public id, with which the token can be revoked")]
    created_at: At
    expires_at: Expiry


class UserRecord(TypedDict):
    """A user."""

    name: str
    role: RoleName
    created_at: At
    tokens: Annotated[list[UserToken], says("oldest first")]


class Issued(TypedDict):
    user: str
    role: RoleName
    token: Annotated[str, says("the secret text, which no later response contains")]
    id: Annotated[str, says("public id, with which the token can be revoked")]
    expires_at: Expiry
    was_removed: NotRequired[Annotated[bool, says("present if a new user has the name of a removed one")]]


class TokenIdentity(NamedTuple):
    """The holder of a token. `expires_at` is in unix seconds."""

    name: str
    role: Role
    expires_at: float | None

    @property
    def is_expired(self) -> bool:
        return _is_past(self.expires_at)


def identify(access: AccessRecords, token: str) -> TokenIdentity | None:
    """The holder of a token, even an expired one, according to this node's copy."""
    record = access.get(TOKEN, cluster_token.digest(token))
    if record is None or (role := role_of(access, record["user"])) is None:
        return None
    return TokenIdentity(record["user"], role, record["expires_at"])


def role_of(access: AccessRecords, name: str) -> Role | None:
    """A user's role according to this node's copy, or None if there is no such user."""
    record = access.get(USER, name)
    return None if record is None else Role[record["role"].upper()]


def role_of_job(access: AccessRecords, user: str | None) -> Role | None:
    """The role of a job that was submitted as `user`, or None if that user was removed."""
    if (role := role_of(access, user or "")) is not None:
        return min(role, Role.MEMBER)
    return Role.MEMBER if access.get(REMOVED, user or "") is None else None


def is_cut_off(access: AccessRecords, user: str | None, job: str) -> bool:
    """Whether the credential of this job of `user` has been ended. A job's id says when it was submitted."""
    after = (access.get(USER, user or "") or {}).get(JOBS_AFTER)
    return after is not None and (id_time_ms(job.partition(".")[0]) or 0) < int(after * 1000)


class Users:
    """Lists and changes users on the leader. All methods raise Refused, and the changes also OutcomeUnknown."""

    def __init__(self, access: AccessRecords) -> None:
        self._access = access
        self._changing = asyncio.Lock()  # so that a user is not removed while a token is issued

    async def listing(self) -> list[UserRecord]:
        tokens: dict[str, dict[str, Record]] = {}
        for digest, token in (await self._access.stored(TOKEN)).items():
            tokens.setdefault(token["user"], {})[digest] = token
        return [_shown(name, user, tokens.get(name, {})) for name, user in (await self._access.stored(USER)).items()]

    async def add(self, name: str, role: RoleName, expires_seconds: float | None) -> Issued:
        """Creates a user with a first token. Returns the token, which cannot be read again."""
        if name in RESERVED:
            raise Refused(409, f"the name {name} is reserved for the cluster's own jobs", field="name")
        user: Record = {"role": role, "created_at": round(time.time(), 3)}
        issued, token = _new_token(name, role, expires_seconds)
        async with self._changing:
            users = await self._access.stored(USER)
            if (
                same := name
                if name in users
                else next((existing for existing in users if existing.lower() == name.lower()), None)
            ):
                case = "" if same == name else ", and names must differ in more than case"
                advice = f"to issue another token, run `p2pctl cluster users token {same}`"
                raise Refused(409, f"user {same} exists already{case}; {advice}", field="name")
            if await self._access.stored(REMOVED, name):
                user, issued["was_removed"] = {**user, JOBS_AFTER: time.time()}, True
            await self._access.change(
                RecordChange(USER, name, user, expected=None), token, RecordChange(REMOVED, name, None)
            )
        return issued

    async def set_role(self, name: str, role: RoleName, *also: RecordChange) -> UserRecord:
        async with self._changing:
            user, tokens = await self._find(name)
            changed = {**user, "role": role}
            await self._access.change(RecordChange(USER, name, changed, expected=user), *also)
        return _shown(name, changed, tokens)

    async def remove(self, name: str, *also: RecordChange) -> list[str]:
        """Deletes a user in one entry with `also`, and returns the ids of the tokens that this revoked."""
        async with self._changing:
            user, tokens = await self._find(name)
            removal = (
                RecordChange(USER, name, None, expected=user),
                RecordChange(REMOVED, name, {"at": round(time.time(), 3)}),
            )
            await self._access.change(*removal, *_deletions(list(tokens)), *also)
        return [digest[:ID_CHARS] for digest in tokens]

    async def cut_off_jobs(self, name: str) -> None:
        """Ends the credentials of the user's present jobs. Those of a removed user have ended already."""
        async with self._changing:
            if not await self._access.stored(REMOVED, name):
                user, _ = await self._find(name)
                await self._access.change(RecordChange(USER, name, {**user, JOBS_AFTER: time.time()}, expected=user))

    async def issue(self, name: str, expires_seconds: float | None) -> Issued:
        """Adds a token to a user, and deletes the user's expired ones."""
        async with self._changing:
            user, tokens = await self._find(name)
            expired = [digest for digest, token in tokens.items() if _is_past(token["expires_at"])]
            if len(tokens) - len(expired) >= MAX_TOKENS:
                raise Refused(409, f"{name} has {MAX_TOKENS} tokens already; revoke one first", field="name")
            issued, token = _new_token(name, user["role"], expires_seconds)
            await self._access.change(token, *_deletions(expired))
        return issued

    async def revoke(self, name: str, id: str | None, *also: RecordChange) -> list[str]:
        """Deletes one of a user's tokens, or all if `id` is None, in one entry with `also`. Returns their ids."""
        async with self._changing:
            _, tokens = await self._find(name)
            digests = [digest for digest in tokens if id in (None, digest[:ID_CHARS])]
            if not digests and id is not None:  # the text is not repeated, because it may be a token given by mistake
                raise Refused(404, f"{name} has no token with this id", field="id")
            if digests or also:
                await self._access.change(*_deletions(digests), *also)
        return [digest[:ID_CHARS] for digest in digests]

    async def _find(self, name: str) -> tuple[Record, dict[str, Record]]:
        """A user's record, and the user's tokens by digest."""
        user = (await self._access.stored(USER, name)).get(name)
        if user is None:
            raise Refused(404, f"there is no user {name[:80]!r}", field="name")
        tokens = await self._access.stored(TOKEN)
        return user, {digest: token for digest, token in tokens.items() if token["user"] == name}


def _new_token(name: str, role: RoleName, expires_seconds: float | None) -> tuple[Issued, RecordChange]:
    """Returns the description of a new token for its holder, and the change that stores its hash."""
    token, now = PREFIX + secrets.token_hex(32), round(time.time(), 3)
    digest, expires_at = cluster_token.digest(token), None if expires_seconds is None else now + expires_seconds
    issued: Issued = {"user": name, "role": role, "token": token, "id": digest[:ID_CHARS], "expires_at": expires_at}
    return issued, RecordChange(TOKEN, digest, {"user": name, "created_at": now, "expires_at": expires_at})


def _deletions(digests: list[str]) -> list[RecordChange]:
    return [RecordChange(TOKEN, digest, None) for digest in digests]


def _shown(name: str, user: Record, tokens: dict[str, Record]) -> UserRecord:
    rows: list[UserToken] = [
        {"id": digest[:ID_CHARS], "created_at": token["created_at"], "expires_at": token["expires_at"]}
        for digest, token in sorted(tokens.items(), key=lambda item: item[1]["created_at"])
    ]
    return {"name": name, "role": user["role"], "created_at": user["created_at"], "tokens": rows}


def _is_past(moment: float | None) -> bool:
    return moment is not None and moment <= time.time()
