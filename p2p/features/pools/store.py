"""Stores pools and machines as access records, which only the leader reads.

Every change states the record that it replaces, so a decision that is based on outdated records is rejected.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, fields
from typing import Any, NamedTuple

from coordination.pools.records import Losses, MachinePool, MachineState, OfferedResources, RentedMachine
from coordination.queue.tables.access import POOL
from p2p.access import untrusted
from p2p.access.records import AccessRecords, Record, RecordChange

MACHINE, PAST_MACHINE, COUNTER = "machine", "past_machine", "machine_counter"
KEPT_MS, MOST_PAST = 30 * 86_400_000, 9_000
ENDED_MS = 3_600_000  # how long a worker's credential that has ended stays on record


class StoredPools(NamedTuple):
    """The pools and the machines that are not released, by name. `records` has their JSON, by kind and name."""

    pools: dict[str, MachinePool]
    machines: dict[str, RentedMachine]
    last_number: int
    records: dict[str, dict[str, Record]]


class PoolStore:
    """For the leader's event loop. Reads raise Refused (503) elsewhere, and writes also OutcomeUnknown."""

    def __init__(self, access: AccessRecords) -> None:
        self._access = access

    async def read(self) -> StoredPools:
        records = await self._access.stored_kinds((POOL, MACHINE, COUNTER, untrusted.KIND))
        return StoredPools(
            {name: pool_from(record) for name, record in records[POOL].items()},
            {name: machine_from(record) for name, record in records[MACHINE].items()},
            records[COUNTER].get("last", {}).get("number", 0),
            records,
        )

    async def write(
        self,
        before: StoredPools,
        *,
        pools: Iterable[MachinePool] = (),
        machines: Iterable[RentedMachine] = (),
        dropped_pools: Iterable[str] = (),
        last_number: int | None = None,
        also: Iterable[RecordChange] = (),
    ) -> None:
        """Journals all changes or none, and ends the worker's credential of each machine that is given up. Raises
        Refused (409) if one of these records has changed since `before`."""

        def change(kind: str, name: str, body: dict[str, Any] | None) -> RecordChange:
            known = before.records[kind].get(name)
            return RecordChange(kind, name, body and {**(known or {}), **body}, known)  # keeps a later release's fields

        changes = [*also, *(change(POOL, pool.name, asdict(pool)) for pool in pools)]
        changes += [change(POOL, name, None) for name in dropped_pools]
        for machine in machines:
            if machine.state in (MachineState.RELEASING, MachineState.RELEASED):
                changes += untrusted.ending(machine.name, before.records[untrusted.KIND].get(machine.name))
            if machine.state is MachineState.RELEASED:
                changes.append(change(MACHINE, machine.name, None))
                if machine.started_ms is not None:
                    changes.append(RecordChange(PAST_MACHINE, machine.name, asdict(machine)))
            else:
                changes.append(change(MACHINE, machine.name, asdict(machine)))
        if last_number not in (None, before.last_number):
            changes.append(change(COUNTER, "last", {"number": last_number}))
        if changes:
            await self._access.change(*changes)

    async def prune(self, now_ms: int) -> None:
        """Forgets the oldest released machines. Their cost stays in `MachinePool.spent`."""
        released = map(machine_from, (await self._access.stored(PAST_MACHINE)).values())
        past = sorted(((machine.released_ms or 0, machine.name) for machine in released), reverse=True)
        old = [name for place, (at_ms, name) in enumerate(past) if place >= MOST_PAST or now_ms - at_ms > KEPT_MS]
        changes = [RecordChange(PAST_MACHINE, name, None) for name in old]
        for name, record in (await self._access.stored(untrusted.KIND)).items():
            if record.get("pool") and "ended_at" in record and now_ms - record["ended_at"] * 1000 > ENDED_MS:
                changes.append(RecordChange(untrusted.KIND, name, None))
        if changes:
            await self._access.change(*changes)


def pool_from(record: Record) -> MachinePool:
    resources, losses = _known(OfferedResources, record["resources"]), _known(Losses, record.get("losses", {}))
    return MachinePool(
        **{**_known(MachinePool, record), "resources": OfferedResources(**resources), "losses": Losses(**losses)}
    )


def machine_from(record: Record) -> RentedMachine:
    return RentedMachine(**{**_known(RentedMachine, record), "state": MachineState(record["state"])})


def _known(kind: type, record: Record) -> dict[str, Any]:
    return {field.name: record[field.name] for field in fields(kind) if field.name in record}
