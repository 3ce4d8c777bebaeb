"""Whether a cluster confines its members' jobs, which is an access record (`p2p.access.records`).

A leader that finds no record turns confinement on before it serves any request. Placement applies the record through
`coordination.scheduling.trust`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from coordination.access.callers import Role
from coordination.leader.dispatcher import Dispatcher
from coordination.migrations.confinement import upgraded
from coordination.queue.commands import ChangeAccess
from coordination.scheduling import trust
from coordination.wording import plain
from p2p.access import users
from p2p.access.records import AccessRecords, RecordChange

KIND, NAME = trust.KIND, trust.NAME


def is_on(access: AccessRecords) -> bool:
    return bool((access.get(KIND, NAME) or {}).get("enabled"))


def applies_to(access: AccessRecords, user: str | None) -> bool:
    """Whether the jobs of `user` are confined. The owner decides, not the submitter, because the owner can enter the
    job. A name that was never a user's is one that the cluster token chose."""
    if not is_on(access):
        return False
    if (role := users.role_of(access, user or "")) is not None:
        return role < Role.ADMIN
    return access.get(users.REMOVED, user or "") is not None


def reported(capabilities: Mapping[str, Any] | None, field: str) -> list[str]:
    """A list in a node's `ConfinementReport`, which an untrusted node may have filled with anything."""
    match capabilities:
        case {"confinement": {**report}} if isinstance(texts := report.get(field), list):
            return [plain(text[:500]) for text in texts[:20] if isinstance(text, str)]
    return []


async def turn_on_if_unset(access: AccessRecords, dispatcher: Dispatcher) -> None:
    """For each new leader, before its dispatcher is open. A cluster without a token gets the record too, because it may
    get a token later. Raises Refused and OutcomeUnknown."""
    stored = json.loads(await dispatcher.ask(lambda reader: reader.access.body(KIND, NAME)) or "null")
    if (record := upgraded(stored)) != stored:
        command = ChangeAccess(dispatcher.now_ms(), (RecordChange(KIND, NAME, record).for_journal(),))
        (sent,) = dispatcher.proposals.send_together([command], dispatcher.voters().level)
        await dispatcher.proposals.answer(sent)
    await access.read_queue()
