"""Data protection for ``p2pctl fleet remove``: drains running nodes, and reports files lost with stopped ones."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection

from coordination import removal
from coordination.retries import QUICK
from p2p.deploy.host import FleetHost, Say
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.rolling import POLL_SECONDS
from p2p.system.errors import CommandFailed

REASON = "fleet remove"  # `up` cancels drains with this reason
LONGEST_POLL_SECONDS = 10.0
ELECTION_SECONDS = 30.0  # a leaving leader hands over, so requests may fail for a moment
FORCE = "to remove it anyway, and risk that data: --force"


async def hand_over(
    via: FleetHost, nodes: Collection[str], say: Say, *, move_jobs: bool, seconds: float, force: bool
) -> list[str]:
    """Drains `nodes` for removal through `via`, a remaining host, and waits up to `seconds`.

    Raises Failed if they are still unsafe to stop. With `force`, returns the reasons instead.
    """
    if not nodes:
        return []
    body: JsonObject = {"reason": REASON, "remove": True} | ({"deadline_seconds": 0} if move_jobs else {})
    for node in nodes:
        await _ask(via, "POST", f"/nodes/{node}/drain", body)
    unsafe = await _wait(via, nodes, say, seconds)
    if unsafe and not force:
        raise CommandFailed(
            f"{'. '.join(unsafe)}. Nothing was stopped, and the hand-over continues",
            f"repeat this command to wait again; to keep the node: p2pctl fleet up; {FORCE}",
        )
    return unsafe


async def _wait(via: FleetHost, nodes: Collection[str], say: Say, seconds: float) -> list[str]:
    """Returns a line for each node that is not safe to stop."""
    began, reported = time.monotonic(), list[str]()
    cancelled = {"safe_to_stop": False, "remaining": ["its removal was cancelled"], "blocked": True}
    unknown = {"safe_to_stop": False, "remaining": ["the leader does not respond"], "blocked": False}
    while True:
        rows = (await _ask(via, "GET", "/nodes"))["nodes"]
        found = {
            node: rows[node].get("departure") or cancelled if "mark_reason" in rows.get(node, ()) else unknown
            for node in nodes
        }
        unsafe = {node: departure for node, departure in found.items() if not departure["safe_to_stop"]}
        lines, passed = removal.departures(unsafe), time.monotonic() - began
        if all(departure["blocked"] for departure in unsafe.values()) or passed > seconds:
            return lines
        for line in lines:
            if line not in reported:
                say("", line)
        reported = lines
        await asyncio.sleep(min(max(POLL_SECONDS, passed / 20), LONGEST_POLL_SECONDS))


async def lost_with(via: FleetHost, nodes: Collection[str]) -> list[JsonObject] | None:
    """The rows of ``/missing-files`` that may be due to these nodes, which are not running. None if that is unknown."""
    until = time.monotonic() + removal.LOSS_SECONDS
    while nodes:
        rows = (await _ask(via, "GET", "/nodes"))["nodes"]
        report = await _ask(via, "GET", "/missing-files")
        lost = removal.lost_with(nodes, rows, report)
        if lost is not None or time.monotonic() > until:
            return lost
        await asyncio.sleep(POLL_SECONDS)
    return []


def check_stopped(lost: list[JsonObject], nodes: Collection[str]) -> None:
    """Raises Failed if one of these nodes, whose hosts can be reached, could save files by running again."""
    if holders := sorted({node for loss in lost for node in loss["nodes"] if node in nodes}):
        raise CommandFailed(
            f"{', '.join(holders)}: the node is stopped and has the only copy of some files; nothing was changed",
            f"list them: p2pctl files missing; start the node first: p2pctl fleet up; {FORCE}",
        )


async def mark_removed(via: FleetHost, nodes: Collection[str]) -> list[str]:
    """Records that these nodes, which are not running, are gone on purpose. Returns those that are now locked out."""
    locked = []
    for node in sorted(nodes):
        try:
            row = await _ask(via, "POST", f"/nodes/{node}/drain", {"reason": REASON + removal.DONE, "remove": True})
        except CommandFailed as error:
            if error.status != 404:  # the cluster has forgotten the node
                raise
        else:
            locked += [node] if row.get("lock_out", {}).get("locked") else []
    return locked


async def _ask(via: FleetHost, method: str, path: str, body: JsonObject | None = None) -> JsonObject:
    return await QUICK.retry_async(
        lambda: via.ask(method, path, body),
        on=lambda error: isinstance(error, CommandFailed) and error.status in (503, 504),
        seconds=ELECTION_SECONDS,
    )
