"""``/secrets``: sets, lists, releases and deletes secrets. No route returns a value."""

from __future__ import annotations

from typing import Annotated

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from config import secret_names, submitter
from coordination.access.callers import CALLER, Role
from coordination.errors import InvalidInput, Refused
from coordination.jobs.field_types import SecretName, ShortWord, StrictModel
from coordination.jobs.validation import validated
from coordination.responses import AsOf, says
from coordination.scheduling.secret_releases import Recipient, path_of
from p2p.access.secret_releases import SecretRelease
from p2p.access.secrets import SecretOwner, SecretRecord
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.bodies import read_object
from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, flag, fresh, operation, string
from p2p.api.server.policy import MEMBER, Policy, Routes

routes = Routes()

NAME = {"name": ("the secret's name", {"type": "string", "pattern": f"^{secret_names.NAME.pattern}$"})}
SHARED = flag("shared", "the shared secret of this name, which every member's jobs may use; only for admins")
USER = string("user", "the owner, if that is not the caller; only for admins", more={"minLength": 1})
ONE_OWNER = {"user": "it is not given together with shared"}


class SecretValue(StrictModel):
    """The value of a secret."""

    value: str = Field(min_length=1, repr=False, description="text of at most 64 KiB, stored exactly as given")
    trusted_only: bool | None = Field(
        None, description="whether it stays on trusted nodes despite any release; null: as before, or else false"
    )


class ReleaseChange(StrictModel):
    """Which secrets to release or withdraw, and for which untrusted machines."""

    name: SecretName | None = Field(None, description="the secret; null: all present and future ones of the owner")
    pool: ShortWord | None = Field(None, description="a pool")
    node: ShortWord | None = Field(None, description="an invited machine, instead of a pool")
    withdraw: bool = Field(False, description="whether to undo the release")


class SecretList(TypedDict):
    """Secrets, sorted by owner and name."""

    secrets: list[SecretRecord]
    releases: list[SecretRelease]
    as_of: AsOf


class DeletedSecret(TypedDict):
    """A secret that was deleted."""

    deleted: Annotated[str, says("its name")]
    user: SecretOwner


@routes.get("/secrets", Policy(MEMBER))
@operation("listSecrets", fresh())
async def listing(request: web.Request) -> Json[SecretList]:
    """Lists the caller's secrets and the shared ones, with their releases and without values. An admin sees those of
    all users."""
    as_of, caller = await context(request).read_point(request), CALLER.get()
    store = context(request).secrets

    def is_visible(owner: str | None) -> bool:
        return caller.role is Role.ADMIN or owner in (None, caller.name)

    secrets = [secret for secret in await store.describe() if is_visible(secret["user"])]
    releases = [release for release in await store.releases.describe() if is_visible(release["user"])]
    return answer(request, {"secrets": secrets, "releases": releases, "as_of": as_of}, as_of=as_of)


@routes.post("/secrets/{name}", Policy(MEMBER))
@operation(
    "setSecret",
    reads=SecretValue,
    example={"value": "hf_example"},
    query=(SHARED, USER),
    path=NAME,
    problems=(409,),
    beyond={"value": "it is not blank, has no NUL character, and is at most 64 KiB", **ONE_OWNER},
)
async def put(request: web.Request) -> Json[SecretRecord]:
    """Creates or replaces a secret. Attempts that start later get the new value. The secret of a caller without a name
    is shared."""
    owner, name = _owner(request), request.match_info["name"]
    if not secret_names.NAME.fullmatch(name):
        raise InvalidInput("name", secret_names.NAME_RULE)
    body = await read_object(request)
    try:
        secret_names.check_value(body.get("value"))  # first, because the model's errors quote their input
    except ValueError as error:
        raise InvalidInput("value", str(error)) from None
    secret = validated(SecretValue, body)
    return answer(request, await context(request).secrets.put(owner, name, secret.value, secret.trusted_only))


@routes.delete("/secrets/{name}", Policy(MEMBER))
@operation("deleteSecret", body=Nothing, query=(SHARED, USER), path=NAME, problems=(404, 409), beyond=ONE_OWNER)
async def delete(request: web.Request, body: Nothing) -> Json[DeletedSecret]:
    """Deletes a secret. Running attempts keep its value, and jobs that need it later fail."""
    owner, name = _owner(request), request.match_info["name"]
    if not secret_names.NAME.fullmatch(name):
        raise Refused(404, f"there is no secret {name[:80]!r}", field="name")
    await context(request).secrets.delete(owner, name)
    return answer(request, {"deleted": name, "user": owner})


@routes.post("/secret-releases", Policy(MEMBER))
@operation(
    "releaseSecrets",
    body=ReleaseChange,
    example={"pool": "rented"},
    query=(SHARED, USER),
    problems=(404, 409),
    beyond={"(body)": "it has either pool or node", "name": "it is a valid name for a secret", **ONE_OWNER},
)
async def release(request: web.Request, body: ReleaseChange) -> Json[SecretRelease]:
    """Lets the untrusted machines of a pool, or an invited one, run the jobs that need these secrets, or withdraws
    that. Running attempts keep the values that they have."""
    owner, store = _owner(request), context(request).secrets
    if (body.pool is None) == (body.node is None):
        raise InvalidInput("(body)", "must have either pool or node")
    recipient = Recipient.of(body.node or "", body.pool)
    if body.withdraw:
        await store.releases.withdraw(recipient, path_of(owner, body.name or ""))
    else:
        await store.release(owner, body.name, recipient)
    return answer(request, {"user": owner, "name": body.name, "pool": body.pool, "node": body.node})


def _owner(request: web.Request) -> str | None:
    """Whose secret the request is about; None for a shared one. Raises InvalidInput, and Refused (403)."""
    caller, shared, user = CALLER.get(), SHARED.of(request), USER.of(request)
    if user is not None and (shared or not user.isprintable() or not 0 < len(user) <= submitter.MAX_CHARS):
        raise InvalidInput("user", "cannot be combined with shared" if shared else "is not a user's name")
    owner = None if shared else user or caller.name
    if caller.role is not Role.ADMIN and (owner is None or owner != caller.name):
        raise Refused(403, f"only an admin may change {'shared secrets' if owner is None else 'the secrets of others'}")
    return owner
