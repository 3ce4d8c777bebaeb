"""The leader's store of secrets: who owns them, and which job gets which value.

A secret is an access record named ``OWNER/NAME``, or ``/NAME`` if it is shared. A job gets its user's secret of a name,
or else the shared one. Values are encrypted (`secret_keys`), and leave this module only through `for_attempt`.
Other records can hold values that are encrypted with the same keys (`seal`).
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import time
from collections.abc import Mapping
from typing import Annotated

from typing_extensions import TypedDict

from config import secret_names
from coordination.access.callers import CALLER
from coordination.errors import InvalidInput, Refused
from coordination.leader.permissions.job_secrets import SecretValues, Wanted
from coordination.responses import At, says
from coordination.scheduling.secret_releases import Recipient, owner_and_name, path_of
from p2p.access import secret_keys, untrusted
from p2p.access.records import AccessRecords, Record, RecordChange
from p2p.access.secret_keys import DataKeys, decrypt, encrypt
from p2p.access.secret_releases import SecretReleases

log = logging.getLogger(__name__)

KIND = "secret"
MAX_PER_OWNER = 200
UNREADABLE = "cannot be decrypted, because it was stored under another cluster token or key file"


SecretOwner = Annotated[str | None, says("the owner; null if the secret is shared")]


class SecretRecord(TypedDict):
    """A secret, without its value."""

    name: str
    user: SecretOwner
    shared: Annotated[bool, says("whether every member's jobs may use it")]
    trusted_only: Annotated[bool, says("whether it stays on trusted nodes, whatever its owner has released")]
    updated_at: At
    readable: Annotated[bool, says("false if it was stored under another cluster token, and must be set again")]


class Secrets:
    """All methods are for the leader's event loop, and raise Refused (503) elsewhere. An `owner` of None means the
    shared secrets."""

    def __init__(self, access: AccessRecords, keys: DataKeys) -> None:
        self._access, self._keys = access, keys
        self.releases = SecretReleases(access)
        self._writing = asyncio.Lock()
        self._checked = False  # whether `maintain` has looked for unreadable secrets

    async def put(self, owner: str | None, name: str, value: str, trusted_only: bool | None = None) -> SecretRecord:
        """Creates or replaces a secret, and returns its description. `trusted_only` stays as it is by default."""
        path = path_of(owner, name)
        async with self._writing:
            stored = await self._access.stored(KIND)
            if path not in stored and sum(_split(other)[0] == owner for other in stored) >= MAX_PER_OWNER:
                raise Refused(409, f"there are already {MAX_PER_OWNER} such secrets; delete one first", field="name")
            id, key, new_key = await self._keys.for_writing(await self._access.stored(secret_keys.KIND))
            record = {"key": id, "value": encrypt(key, value.encode(), path), "at": round(time.time(), 3)}
            if stored.get(path, {}).get("trusted_only") if trusted_only is None else trusted_only:
                record["trusted_only"] = True
            await self._access.change(*new_key, RecordChange(KIND, path, record))
        return _described(path, record, readable=True)

    async def delete(self, owner: str | None, name: str) -> None:
        """Also ends the releases that name the secret. Raises Refused (404) if there is no such secret."""
        path = path_of(owner, name)
        await self._record(owner, name)
        await self._access.change(RecordChange(KIND, path, None), *await self.releases.endings(path.__eq__))

    async def deletions_for(self, owner: str) -> list[RecordChange]:
        """The changes that delete all secrets of a user, and their releases."""
        own = [path for path in await self._access.stored(KIND) if _split(path)[0] == owner]
        endings = await self.releases.endings(lambda path: _split(path)[0] == owner)
        return [*(RecordChange(KIND, path, None) for path in own), *endings]

    async def release(self, owner: str | None, name: str | None, recipient: Recipient) -> None:
        """Releases one secret, or all present and future ones. Raises Refused (404 and 409)."""
        if name is not None and (await self._record(owner, name)).get("trusted_only"):
            raise Refused(409, f"{name} is trusted-only; first set it again with --not-trusted-only", field="name")
        await self.releases.add(recipient, path_of(owner, name or ""))

    async def _record(self, owner: str | None, name: str) -> Record:
        for record in (await self._access.stored(KIND, path_of(owner, name))).values():
            return record
        whose = f"{owner} has no" if owner else "there is no shared"
        raise Refused(404, f"{whose} secret {name[:80]!r}", field="name")

    async def describe(self) -> list[SecretRecord]:
        """All secrets, without their values."""
        stored, keys = await self._access.stored(KIND), await self._access.stored(secret_keys.KIND)
        return [
            _described(path, record, readable=await self._decrypt(path, record, keys) is not None)
            for path, record in sorted(stored.items())
        ]

    async def seal(self, label: str, value: str) -> Record:
        """Encrypts a value that the caller stores in a record of its own, where no job can request it."""
        async with self._writing:
            id, key, new_key = await self._keys.for_writing(await self._access.stored(secret_keys.KIND))
            if new_key:
                await self._access.change(*new_key)
        return {"key": id, "value": encrypt(key, value.encode(), label)}

    async def unseal(self, label: str, sealed: Record) -> str | None:
        """The value that `seal` was given with this label, or None if it cannot be decrypted."""
        return await self._decrypt(label, sealed, await self._access.stored(secret_keys.KIND, sealed["key"]))

    async def rewrap(self, *tokens: str) -> list[RecordChange]:
        """The changes after which each of these cluster tokens, and no other, can decrypt the secrets. A rotation
        journals them together with the new token."""
        return await self._keys.rewrap(await self._access.stored(secret_keys.KIND), tokens)

    async def maintain(self) -> None:
        """Wraps the keys for the current token where necessary, and warns once of secrets that cannot be decrypted."""
        keys = await self._access.stored(secret_keys.KIND)
        if changes := await self._keys.catch_up(keys):
            await self._access.change(*changes)
        if keys and not self._checked:
            self._checked = True
            if lost := sum(not secret["readable"] for secret in await self.describe()):
                log.warning("%d of the secrets cannot be decrypted; `p2pctl jobs secrets list` shows which", lost)

    async def check(self, wanted: Wanted) -> None:
        """Raises InvalidInput unless each of these secrets exists and is readable."""
        for (user, name), field in wanted.items():
            try:
                await self._read(user, name, field.rpartition(".")[2])
            except Refused as error:
                if error.status != 404:
                    raise
                raise InvalidInput(field, error.detail) from None

    async def for_attempt(self, user: str | None, names: Mapping[str, str], node: str | None = None) -> SecretValues:
        """The values of a job's `secrets`, for `node` or else for the leader's own use. Raises Refused: 404 if one is
        missing or unreadable, and 409 if one is trusted-only and the node is untrusted."""
        found = {variable: await self._read(user, name) for variable, name in names.items()}
        marked = [names[variable] for variable, (_, record) in found.items() if record.get("trusted_only")]
        if marked and node and (CALLER.get().via == "worker" or await self._access.stored(untrusted.KIND, node)):
            raise Refused(409, f"the secret {marked[0]} is trusted-only, and {node} is an untrusted node")
        stored = [(variable, record["value"]) for variable, (_, record) in sorted(found.items())]
        version = hashlib.sha256(repr(stored).encode())
        return SecretValues({variable: secret[0] for variable, secret in found.items()}, version.hexdigest())

    async def _read(self, user: str | None, name: str, variable: str | None = None) -> tuple[str, Record]:
        """A value in clear and its record. `variable` is given at submission, when `name` may be a mistyped value."""
        for owner in dict.fromkeys((user, None)):
            for path, record in (await self._access.stored(KIND, path_of(owner, name))).items():
                value = await self._decrypt(path, record, await self._access.stored(secret_keys.KIND, record["key"]))
                if value is None:
                    command = f"p2pctl jobs secrets set {'' if owner else '--shared '}{name}"
                    raise Refused(404, f"the secret {name} {UNREADABLE}; set it again with `{command}`")
                return value, record
        raise Refused(404, _missing(user, name, variable or name))

    async def _decrypt(self, path: str, record: Record, keys: Mapping[str, Record]) -> str | None:
        id = record["key"]
        key = await self._keys.open(id, keys[id]) if id in keys else None
        value = decrypt(key, record["value"], path) if key is not None else None
        return None if value is None else value.decode()


def _missing(user: str | None, name: str, variable: str) -> str:
    """The error for a secret that does not exist. In ``VARIABLE=NAME``, users may have typed the value as the name."""
    is_hidden = name != variable and secret_names.may_be_value(variable, name)
    secret = "secret of that name" if is_hidden else f"secret {name}"
    if user is None:
        problem, command = f"the job has no user, and there is no shared {secret}", "p2pctl jobs secrets set --shared"
    else:
        problem, command = f"{user} has no {secret}, and none is shared", "p2pctl jobs secrets set"
    if name == variable:
        return f"{problem}; set it with `{command} {name}`"
    return (
        f"{problem}. The part after = is a secret's name, not its value; "
        f"store the value with `{command} {variable}`, and give only {variable}"
    )


def _split(path: str) -> tuple[str | None, str]:
    owner, name = owner_and_name(path)
    return owner or None, name


def _described(path: str, record: Record, *, readable: bool) -> SecretRecord:
    owner, name = _split(path)
    return {
        "name": name,
        "user": owner,
        "shared": owner is None,
        "trusted_only": bool(record.get("trusted_only")),
        "updated_at": record["at"],
        "readable": readable,
    }
