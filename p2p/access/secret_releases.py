"""The leader's store of the releases that `coordination.scheduling.secret_releases` describes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

from typing_extensions import TypedDict

from coordination.errors import Refused
from coordination.queue.tables.access import POOL, UNTRUSTED_NODE
from coordination.responses import says
from coordination.retries import IMMEDIATE
from coordination.scheduling.secret_releases import FIELD, Recipient, all_of_owner, owner_and_name
from p2p.access.records import AccessRecords, Record, RecordChange

MOST_TRIES = 5  # the loop of the pools changes their records too


class SecretRelease(TypedDict):
    """An owner's consent that untrusted machines get secrets."""

    user: Annotated[str | None, says("the owner; null for shared secrets")]
    name: Annotated[str | None, says("the secret; null for all present and future ones that are not trusted-only")]
    pool: Annotated[str | None, says("the pool whose machines may get it")]
    node: Annotated[str | None, says("the invited machine that may get it")]


class SecretReleases:
    """All methods are for the leader's event loop, and raise Refused (503) elsewhere."""

    def __init__(self, access: AccessRecords) -> None:
        self._access = access

    async def add(self, recipient: Recipient, path: str) -> None:
        """Raises Refused: 404 if there is no such recipient, and 409 for a machine of a pool."""
        await self._change(recipient, lambda paths: paths | {path})

    async def withdraw(self, recipient: Recipient, path: str) -> None:
        """Withdrawing all secrets of an owner includes those that were released by name. Raises Refused: as `add` does,
        and 409 if that would leave the secret released."""
        is_all = path == all_of_owner(path)

        def without(paths: set[str]) -> set[str]:
            if not is_all and all_of_owner(path) in paths:
                advice = "withdraw all of them, or set this one again with --trusted-only"
                raise Refused(409, f"all secrets of its owner are released to {recipient.name}; {advice}")
            return {other for other in paths if path not in (other, all_of_owner(other))}

        await self._change(recipient, without)

    async def endings(self, is_ended: Callable[[str], bool]) -> list[RecordChange]:
        """The changes that withdraw these paths everywhere."""
        return [
            _with_paths(recipient, record, {path for path in record[FIELD] if not is_ended(path)})
            for recipient, record in (await self._recipients()).items()
            if any(map(is_ended, record[FIELD]))
        ]

    async def describe(self) -> list[SecretRelease]:
        return [
            {
                "user": owner or None,
                "name": name or None,
                "pool": recipient.name if recipient.kind == POOL else None,
                "node": None if recipient.kind == POOL else recipient.name,
            }
            for recipient, record in (await self._recipients()).items()
            for owner, name in map(owner_and_name, record[FIELD])
        ]

    async def _recipients(self) -> dict[Recipient, Record]:
        return {
            Recipient(kind, name): record
            for kind, records in (await self._access.stored_kinds((POOL, UNTRUSTED_NODE))).items()
            for name, record in records.items()
            if record.get(FIELD) and "ended_at" not in record
        }

    async def _change(self, recipient: Recipient, changed: Callable[[set[str]], set[str]]) -> None:
        async def read_and_write() -> None:
            record = await self._record_of(recipient)
            await self._access.change(_with_paths(recipient, record, changed(set(record.get(FIELD, ())))))

        def is_conflict(error: Exception) -> bool:
            return isinstance(error, Refused) and error.status == 409 and error.field == "name"

        await IMMEDIATE.retry_async(read_and_write, on=is_conflict, tries=MOST_TRIES)

    async def _record_of(self, recipient: Recipient) -> Record:
        name = recipient.name
        record = (await self._access.stored(*recipient)).get(name)
        if recipient.kind == POOL and record is None:
            raise Refused(404, f"there is no pool {name!r}", field="pool")
        if record is None or "ended_at" in record:
            raise Refused(404, f"no untrusted node {name!r} has joined; a trusted one needs no release", field="node")
        if recipient.kind != POOL and (pool := record.get("pool")):
            raise Refused(409, f"{name} is a machine of the pool {pool}; name the pool instead", field="node")
        return record


def _with_paths(recipient: Recipient, record: Record, paths: set[str]) -> RecordChange:
    return RecordChange(*recipient, {**record, FIELD: sorted(paths)}, record)
