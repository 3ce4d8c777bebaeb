"""Finds the hosts on which a job can leave its confinement, and installs the AppArmor profile that closes them."""

from __future__ import annotations

import asyncio
import time

from p2p.deploy.host import FleetHost
from p2p.deploy.host_pool import HostPool
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.rolling import POLL_SECONDS
from p2p.system.errors import CommandFailed

REPORT_SECONDS = 30.0


async def find(pool: HostPool) -> JsonObject:
    """``open_hosts`` has the result of `apparmor.examine_profile` for each host whose node reports that it is open.
    ``unchecked_hosts`` has the error of each host whose node did not report."""
    remedies, errors = await pool.each(_remedy_if_open)
    return {
        "open_hosts": {name: remedy for name, remedy in sorted(remedies.items()) if remedy is not None},
        "unchecked_hosts": {name: str(error) for name, error in sorted(errors.items())},
    }


async def install_profiles(pool: HostPool, changes: dict[str, list[str]]) -> list[str]:
    """Returns the errors instead of raising them, because a node also runs without the profile."""
    workers = [name for name, host in pool.hosts.items() if host.settings.worker]
    results, errors = await pool.each(lambda host: host.order("install_profile"), workers)
    for name, result in results.items():
        if result["changed"]:
            changes[name].append("installed an AppArmor profile")
    return sorted(map(str, errors.values()))


async def _remedy_if_open(host: FleetHost) -> JsonObject | None:
    if not host.settings.worker:
        return None
    if not (await _confinement_report(host)).get("open"):
        return None
    return {"node": host.plan.node_id, **await host.order("examine_profile")}


async def _confinement_report(host: FleetHost) -> JsonObject:
    """A node can be ready before its worker has started."""
    until = time.monotonic() + REPORT_SECONDS
    while time.monotonic() < until:
        status = await host.ask("GET", "/status?consistency=stale")
        if "WorkerPullLoop" in status["loops"]:
            resources = status["peers"].get(host.plan.node_id, {}).get("resources") or {}
            return dict(resources.get("confinement", {}))
        await asyncio.sleep(POLL_SECONDS)
    raise CommandFailed(f"{host.name}: its worker did not start within {REPORT_SECONDS:g} s")
