"""The ``p2pctl fleet`` commands. Each returns plain data, which `p2p.cli` formats.

A command that changes hosts does nothing unless it can reach all of them: a partial `up` is worse than none, and a
rolling restart must know which nodes are available.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Set
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from coordination import confinement_gaps, removal
from coordination.leader.files.departures import FOR_REMOVAL
from coordination.releases import UPGRADE_STEP, is_too_old, why_too_old
from p2p.deploy import hand_over, lock_out, login, open_hosts
from p2p.deploy import package as packages
from p2p.deploy.credentials import secrets_of, survey_of
from p2p.deploy.host import FleetHost, Say
from p2p.deploy.host_pool import HostPool, raise_all, spread
from p2p.deploy.inventory import HostPlan, Inventory
from p2p.deploy.layout import FleetSecrets
from p2p.deploy.onhost.installation import KEPT_RELEASES, disk_full_error
from p2p.deploy.onhost.node_client import ALL_AT_ONCE
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.package import Package
from p2p.deploy.rolling import POLL_SECONDS, Roll, RollingFacts, settled_facts
from p2p.deploy.ssh.remote import Remote
from p2p.raft.quorum import majority
from p2p.system.errors import CliError, CommandFailed

INSTALL_SECONDS = 1_800.0
VOTERS_SECONDS = 60.0
REPLACED_SECONDS = 30.0
DRAIN_POLL_SECONDS = 10.0
DOWN_REASON = "fleet down"  # `up` cancels drains with this reason


@dataclass(frozen=True, slots=True, kw_only=True)
class Fleet:
    """The hosts of a command, and its connection and progress options."""

    inventory: Inventory
    chosen: tuple[HostPlan, ...]
    say: Say
    parallel: int
    wait_seconds: float = 120.0
    accept_new: bool = False

    @asynccontextmanager
    async def pool(self, *, changing: str | None = None) -> AsyncIterator[HostPool]:
        """Connects to the reachable hosts. If a command is `changing` them, requires and locks all of them."""
        hosts = HostPool(self.chosen, self.inventory, self.say, parallel=self.parallel, accept_new=self.accept_new)
        async with hosts as pool:
            if changing is not None:
                pool.all_present(changing)
                await pool.hold(changing, rolls=True)
            yield pool


# -- up --------------------------------------------------------------------------------------------------------------


async def up(
    fleet: Fleet, package: Package, wheelhouse: Path | None, readmit: Set[str] = frozenset(), *, apparmor: bool = False
) -> JsonObject:
    """``{"hosts": {name: [what was changed]}, "changed", "notes", "login"}``, and the keys of `status` and of
    `open_hosts.find`."""
    async with fleet.pool() as pool:
        notes: list[str] = []
        await pool.provide_python(notes)
        pool.all_present("up")
        await pool.hold("up", rolls=False)
        survey = await survey_of(pool)
        secrets, copied = await secrets_of(fleet.inventory, survey)
        notes += copied
        looks = await pool.all(lambda host: host.look(secrets, was_removed=host.plan.node_id in survey.removed))
        returning = lock_out.returning(pool, survey, looks, readmit)
        shut_out = {*returning, *(name for name, look in looks.items() if _missed_a_rotation(look))}
        looks |= {
            name: looks[name] | {"node_pid": None, "in_clear": False} for name in shut_out
        }  # they are stopped below
        _check_releases(looks)
        _check_same_cluster(fleet, pool, looks, secrets)
        _check_ports(pool, looks)
        changes: dict[str, list[str]] = {name: ["readmitted"] * (name in returning) for name in pool.hosts}
        await pool.all(lambda host: host.order("stop", seconds=240.0), shut_out)
        await _install_where_missing(pool, looks, package, wheelhouse, changes, notes)
        await pool.all(lambda host: _write_files(host, looks[host.name], secrets, changes[host.name], notes))
        if apparmor:
            notes += await open_hosts.install_profiles(pool, changes)
        await lock_out.readmit(pool, survey, returning, new_certificate=secrets.authority is not None)
        await pool.all(lambda host: _start(host, looks[host.name], changes[host.name], notes))
        await pool.all(lambda host: host.order("wait_ready", not_pid=None, within=fleet.wait_seconds))
        via = next(iter(pool.hosts.values()))
        nodes = (await via.ask("GET", "/nodes"))["nodes"]
        await _cancel_drains(pool, nodes, changes)
        notes += _version_notes({host.plan.node_id for host in pool.hosts.values()}, nodes)
        await _wait_for_voters(fleet, pool)
        logged_in = await login.log_in(via, fleet.inventory)
        table = await _status_table(pool) | await open_hosts.find(pool)
    changed = {name: what for name, what in changes.items() if what}
    return {"hosts": changes, "changed": bool(changed), "notes": notes, "login": logged_in, **table}


def _missed_a_rotation(look: JsonObject) -> bool:
    """Whether a running node cannot rejoin because its token is outdated."""
    return bool(look["node_pid"]) and not (look["ready"]["ready"] or look["has_token"] or look["other_token"])


async def _install_where_missing(
    pool: HostPool,
    looks: dict[str, JsonObject],
    package: Package,
    wheelhouse: Path | None,
    changes: dict[str, list[str]],
    notes: list[str],
) -> None:
    """Installs on hosts without a release, or on all if no node runs. Otherwise releases are left to `upgrade`."""
    idle = not any(look["node_pid"] for look in looks.values())
    lacking = [
        name for name, look in looks.items() if look["release"] is None or (idle and look["release"] != package.release)
    ]
    for name, look in looks.items():
        if name not in lacking and look["release"] != package.release:
            notes.append(f"{name} has {look['release']}, this is {package.release}: p2pctl fleet upgrade")
    await _install(pool, looks, lacking, package, wheelhouse)

    async def switch(host: FleetHost) -> None:
        await host.order("switch", release=package.release)
        changes[host.name].append(f"installed {package.release}")

    await pool.all(switch, lacking)
    for name in await _add_extras(pool, {name: looks[name] for name in looks.keys() - lacking}, package, wheelhouse):
        changes[name].append("installed extras")


async def _add_extras(
    pool: HostPool, looks: dict[str, JsonObject], package: Package, wheelhouse: Path | None
) -> list[str]:
    """Installs the inventory's new extras on the hosts that already have the release, and returns their names."""
    names = []
    for name, look in looks.items():
        plan = pool.hosts[name].plan
        installed = look["extras"].get(package.release)
        if installed is not None and not plan.reuse_packages and not set(plan.extras) <= set(installed):
            names.append(name)
    await _install(pool, looks, names, package, wheelhouse)
    return names


async def _install(
    pool: HostPool, looks: dict[str, JsonObject], names: Iterable[str], package: Package, wheelhouse: Path | None
) -> None:
    """Installs the release without making it current."""
    names = list(names)
    if not names:
        return
    errors = {name: error for name in names if (error := _cannot_install(pool.hosts[name], looks[name]))}
    raise_all(errors, "nothing was installed")
    wheel = None
    if package.requirement is None:
        pool.say("", f"building {package.release}") if package.file is None else None
        wheel = await asyncio.to_thread(package.wheel)
    wheels = packages.wheelhouse(wheelhouse) if wheelhouse is not None else []

    async def install(host: FleetHost) -> None:
        folder = f"{host.dir}/wheels"
        for file in wheels if not host.plan.reuse_packages else ():
            await host.remote.put(f"{folder}/{file.name}", file)
        if wheel is not None:
            host.say(f"sending {wheel.name}")
            await host.remote.put(f"{folder}/{wheel.name}", wheel)
        await host.order(
            "install",
            release=package.release,
            requirement=f"{folder}/{wheel.name}" if wheel is not None else package.requirement,
            extras=host.plan.extras,
            reuse=host.plan.reuse_packages,
            wheelhouse=folder if wheels else None,
            seconds=INSTALL_SECONDS,
        )

    await pool.all(install, names)


def _cannot_install(host: FleetHost, look: JsonObject) -> CommandFailed | None:
    """Detects a certain installation failure before any host is changed."""
    reuses = host.plan.reuse_packages
    if host.machine.lacks_venv and not reuses:
        sentence = f"{host.name}: its Python ({host.machine.python}) cannot create virtual environments"
        return CommandFailed(sentence, host.machine.lacks_venv)
    error = disk_full_error(Path(host.dir), look["free_mb"], reuse=reuses)
    return CommandFailed(f"{host.name}: {error.sentence}", error.hint) if error else None


async def _write_files(
    host: FleetHost, look: JsonObject, secrets: FleetSecrets, changes: list[str], notes: list[str]
) -> None:
    changes += await _write_live_files(host, look, secrets)
    if not look["differing"]:
        return
    await host.put_files(secrets, look["differing"])
    names = ", ".join(sorted(Path(path).name for path in look["differing"]))
    changes.append(f"wrote {names}")
    if look["node_pid"]:
        notes.append(f"{host.name} still runs with the old files ({names}): p2pctl fleet restart --limit {host.name}")


async def _write_live_files(host: FleetHost, look: JsonObject, secrets: FleetSecrets) -> list[str]:
    """Writes the files that need no restart, and removes them from `look`. Returns the changes."""
    paths = {host.ca, host.certificate, host.peers} | ({host.token} if look["has_token"] else set())
    live = [path for path in look["differing"] if path in paths]
    await host.put_files(secrets, live)
    look["differing"] = [path for path in look["differing"] if path not in live]
    changes = [f"wrote {Path(path).name}" for path in live if path != host.certificate]
    if look["renew"]:
        changes.append(f"issued a certificate ({look['renew']})")
        host.say(f"issuing a certificate: {look['renew']}")
    return changes


async def _start(host: FleetHost, look: JsonObject, changes: list[str], notes: list[str]) -> None:
    service = look["service"]
    if service["kind"] == "systemd" and (not service["installed"] or look["differing"]):
        await host.order("install_service")
    if look["node_pid"] is not None:
        if not service["running"]:
            notes.append(f"{host.name}: its node is not supervised: p2pctl fleet restart --limit {host.name}")
        return
    if service["running"]:  # skip the backoff after a failed start, since this command may have fixed the cause
        await host.order("stop", seconds=240.0)
    host.say("starting")
    await host.order("start")
    changes.append("started")


async def _cancel_drains(pool: HostPool, nodes: JsonObject, changes: dict[str, list[str]]) -> None:
    """Cancels only the drains of ``down --drain`` and ``remove``."""
    any_host, removing = next(iter(pool.hosts.values())), FOR_REMOVAL + hand_over.REASON
    for host in pool.hosts.values():
        node = nodes.get(host.plan.node_id, {})
        if node.get("draining") and node.get("mark_reason") in (DOWN_REASON, removing, removing + removal.DONE):
            await any_host.ask("POST", f"/nodes/{host.plan.node_id}/undrain", {})
            changes[host.name].append("undrained")


def _version_notes(chosen: Set[str], nodes: JsonObject) -> list[str]:
    """Notes each version or build that only the chosen nodes run, since a new host gets this checkout's code."""
    rows = {name: row for name, row in nodes.items() if row["state"] == "alive" and row["version"]}
    codes = {(row["version"], row["code"]) for row in rows.values() if row.get("code")}
    unclear = {version for version, n in Counter(version for version, _ in codes).items() if n > 1}
    alive = {
        name: f"{row['version']} with code {row.get('code')}" if row["version"] in unclear else row["version"]
        for name, row in rows.items()
    }
    others = sorted({version for name, version in alive.items() if name not in chosen})
    by_version: dict[str, list[str]] = {}
    for name in sorted(chosen & alive.keys()):
        by_version.setdefault(alive[name], []).append(name)
    return [
        f"{', '.join(names)}: {version}, while the other nodes have {', '.join(others)}; "
        "p2pctl fleet upgrade installs the same version on all"
        for version, names in by_version.items()
        if others and version not in others
    ]


def wanted_voters(inventory: Inventory, leaving: frozenset[str] = frozenset()) -> int:
    """The odd number of voters that the autopilot will choose from these hosts."""
    eligible = [h for h in inventory.hosts if h.dialable and h.voter is not False and h.name not in leaving]
    target = inventory.checked(inventory.hosts[0]).cluster.voter_target
    count = min(target, len(eligible)) or 1
    return count if count % 2 else count - 1


async def _wait_for_voters(fleet: Fleet, pool: HostPool) -> None:
    """Waits until no promotion is pending and, if all hosts were chosen, the expected voters are alive."""
    wanted = wanted_voters(fleet.inventory) if len(pool.hosts) == len(fleet.inventory.hosts) else 0
    host = next(iter(pool.hosts.values()))
    until, reported = time.monotonic() + VOTERS_SECONDS, -1
    while True:
        try:
            table = await host.ask("GET", "/admin/voters")
        except CliError:
            table = {"voters": []}  # during an election
        alive, late = sum(row["state"] == "alive" for row in table["voters"]), time.monotonic() > until
        if alive >= wanted and (late or not table.get("fault_tolerance", {}).get("pending")):
            return
        if alive != reported:
            reported = alive
            fleet.say("", f"{alive} of {wanted} voters" if wanted else "waiting for more voters")
        if late:
            warning = table.get("fault_tolerance", {}).get("warning")
            raise CommandFailed(
                f"all nodes are ready, but after {VOTERS_SECONDS:g} s {alive} of {wanted} voters are alive"
                + (f"; {warning}" if warning else ""),
                "see p2pctl fleet status, and p2pctl cluster voters list on one of them",
            )
        await asyncio.sleep(POLL_SECONDS)


# -- status, logs ----------------------------------------------------------------------------------------------------


async def status(fleet: Fleet) -> JsonObject:
    """``{"nodes": [row…], "leader", "absent", "fault_tolerance"}``. An unreachable host has a row that says so."""
    async with fleet.pool() as pool:
        return await _status_table(pool)


async def _status_table(pool: HostPool) -> JsonObject:
    looks, errors = await pool.each(lambda host: host.order("look", files=[host.token]))
    errors = {**pool.absent, **errors}
    rows = []
    for name in sorted({*looks, *errors}):
        if name in looks:
            rows.append(_row(pool, pool.hosts[name], looks[name]))
        else:
            rows.append({"host": name, "ssh": str(errors[name]), "hint": errors[name].hint})
    leaders = {row["leader"] for row in rows if row.get("leader")}
    return {
        "nodes": rows,
        "leader": leaders.pop() if len(leaders) == 1 else None,
        "absent": sorted(errors),
        "fault_tolerance": await _fault_tolerance(pool.hosts[row["host"]] for row in rows if row.get("leader")),
    }


async def _fault_tolerance(hosts: Iterable[FleetHost]) -> JsonObject | None:
    """The leader's assessment, requested through the first of `hosts`. None if it is not available."""
    host = next(iter(hosts), None)
    try:
        return (await host.ask("GET", "/admin/voters", seconds=5.0)).get("fault_tolerance") if host else None
    except CliError:
        return None


def _row(pool: HostPool, host: FleetHost, look: JsonObject) -> JsonObject:
    node, ready = look["node"] or {}, look["ready"] or {}
    member = _member(host, look)
    return {
        "host": host.name,
        "ssh": "ok",
        "service": look["service"]["kind"],
        "running": bool(look["service"]["running"]),
        "node": host.plan.node_id,
        "pid": look["node_pid"],
        "state": member.get("state") if look["node_pid"] else "stopped",
        "role": node.get("role"),
        "ready": bool(ready.get("ready")),
        "why_not": None if ready.get("ready") else ready.get("reason"),
        "version": node.get("version"),
        "release": look["runs"] or look["release"],
        "lag": (node.get("journal") or {}).get("lag"),
        "jobs": _running(look),
        "runner": look["runner_pid"],
        "free_mb": look["free_mb"],
        "restart_needed": bool(look["settings_newer"] or look["runs"] not in (None, look["release"])),
        "own_ca": look["own_ca"],
        "token_rotated": look["token_rotated"],
        "leader": node.get("leader_id"),
    }


async def log(fleet: Fleet, lines: int) -> JsonObject:
    """``{"logs": {host: text}, "failed": {host: message}}``."""
    async with fleet.pool() as pool:
        logs, errors = await pool.each(lambda host: host.order("log", lines=lines))
        return {
            "logs": {name: log["text"] for name, log in logs.items()},
            "failed": {name: str(error) for name, error in {**pool.absent, **errors}.items()},
        }


# -- restart, upgrade ------------------------------------------------------------------------------------------------


async def restart(fleet: Fleet, *, accept_pause: bool) -> JsonObject:
    """Writes outdated files, then restarts one node at a time."""
    async with fleet.pool(changing="restart") as pool:
        secrets, looks, notes = await _look_at_installed(fleet, pool)
        await pool.all(lambda host: _prepare_restart(host, looks[host.name], secrets))
        roll = Roll(pool=pool, todo=frozenset(pool.hosts), wait_seconds=fleet.wait_seconds, accept_pause=accept_pause)
        await roll.run()
        return {"done": roll.done, "notes": notes, **await _status_table(pool), **await open_hosts.find(pool)}


async def upgrade(fleet: Fleet, package: Package, wheelhouse: Path | None, *, accept_pause: bool) -> JsonObject:
    """Renews certificates and installs the release on all hosts, then restarts one node at a time.

    If a node does not come back, its old release is restored and the upgrade stops.
    """
    async with fleet.pool(changing="upgrade") as pool:
        secrets, looks, notes = await _look_at_installed(fleet, pool)
        await pool.all(lambda host: _write_live_files(host, looks[host.name], secrets))
        notes += [f"{name}: installed extras" for name in await _add_extras(pool, looks, package, wheelhouse)]
        todo = sorted(name for name, look in looks.items() if _differs(look, package))
        if not todo:
            return {"done": [], "release": package.release, "notes": notes, **await _status_table(pool)}
        lacking = [name for name in todo if package.release not in looks[name]["releases"]]
        await _install(pool, looks, lacking, package, wheelhouse)
        await pool.all(lambda host: _prepare_restart(host, looks[host.name], secrets), todo)
        before = {name: looks[name]["release"] for name in todo}

        roll = Roll(
            pool=pool,
            todo=frozenset(todo),
            wait_seconds=fleet.wait_seconds,
            accept_pause=accept_pause,
            version=package.version,
            release=package.release,
            before=before,
        )
        await roll.run()
        await pool.all(lambda host: host.order("prune", keep=KEPT_RELEASES), todo)
        table = await _status_table(pool) | await open_hosts.find(pool)
        notes += await _about_confinement(pool.hosts[todo[0]])
        return {"done": roll.done, "release": package.release, "notes": notes, **table}


async def _about_confinement(via: FleetHost) -> list[str]:
    """What stays open on a host differs between releases."""
    try:
        state = await via.ask("GET", "/confinement")
    except CliError:
        return []
    return confinement_gaps.warning(state) if state.get("members") else []


def _differs(look: JsonObject, package: Package) -> bool:
    """Whether the host's current or running release differs from `package`."""
    return look["release"] != package.release or look["runs"] not in (None, package.release)


async def _look_at_installed(fleet: Fleet, pool: HostPool) -> tuple[FleetSecrets, dict[str, JsonObject], list[str]]:
    """The secrets, the state of each host, and notes. Raises CliError unless all hosts are nodes of this cluster."""
    survey = await survey_of(pool)
    lock_out.returning(pool, survey, {})
    secrets, notes = await secrets_of(fleet.inventory, survey)
    looks = await pool.all(lambda host: host.look(secrets))
    missing = sorted(
        name
        for name, look in looks.items()
        if look["release"] is None or look["files"][f"{pool.hosts[name].dir}/config/cluster.yaml"] is None
    )
    if missing:
        raise CommandFailed(
            f"{', '.join(missing)}: there is no node yet; nothing was changed", "first: p2pctl fleet up"
        )
    _check_releases(looks)
    _check_same_cluster(fleet, pool, looks, secrets)
    return secrets, looks, notes


def _check_releases(looks: dict[str, JsonObject]) -> None:
    """Raises CliError if a running node cannot work with a node of this release."""
    running = {name: look["runs"] or look["release"] for name, look in looks.items() if look["node_pid"]}
    if old := sorted(name for name, release in running.items() if release and is_too_old(release.partition("-")[0])):
        raise CommandFailed(
            f"{why_too_old(f'the node on {old[0]}')}; nothing was changed",
            f"{UPGRADE_STEP}: p2pctl fleet down (without --keep-jobs), then p2pctl fleet up",
        )
    if in_clear := sorted(name for name, look in looks.items() if look["in_clear"]):
        raise CommandFailed(
            f"the node on {in_clear[0]} does not use TLS, so this release cannot run beside it; nothing was changed",
            f"drain the pools and invited machines, which could not reconnect, and then {ALL_AT_ONCE}",
        )


def _check_same_cluster(fleet: Fleet, pool: HostPool, looks: dict[str, JsonObject], secrets: FleetSecrets) -> None:
    """Raises CliError if running nodes use a different token or CA than this inventory.

    The nodes may belong to another cluster, or this machine may have generated its own secrets. These settings cannot
    change one node at a time, because the first changed node could not reach the others, so no file is written.
    """
    other = sorted(name for name, look in looks.items() if _changes_ca(pool.hosts[name], look, secrets))
    if other:
        raise CommandFailed(
            f"{', '.join(other)}: uses {'a CA file' if looks[other[0]]['own_ca'] else 'the CA of its token'}, unlike "
            f"{fleet.inventory.path}; nothing was changed on any host",
            ALL_AT_ONCE,
        )
    other = sorted(name for name, look in looks.items() if look["node_pid"] and look["other_token"])
    if other:
        raise CommandFailed(
            f"{', '.join(other)}: its token differs from {fleet.inventory.token_file}; nothing was changed there",
            "delete that file to get the hosts' token; to change the token: p2pctl cluster token rotate, or p2pctl "
            "fleet down, then up",
        )
    other = sorted(name for name, look in looks.items() if look["node_pid"] and look["other_ca"])
    if other:
        raise CommandFailed(
            f"{', '.join(other)}: does not trust {fleet.inventory.tls_dir}/ca.pem; nothing was changed there",
            "copy the cluster's ca.pem and ca.key to that folder; to rotate the CA, see docs/operating/tls.md",
        )
    if secrets.authority is not None and any(look["renew"] for look in looks.values()):
        secrets.authority.check()


def _check_ports(pool: HostPool, looks: dict[str, JsonObject]) -> None:
    raise_all(
        {
            name: CommandFailed(
                f"{name}: port {pool.hosts[name].plan.p2p_port} is taken there by {look['port_taken']}",
                "stop that program, or give the host another `p2p_port`",
            )
            for name, look in looks.items()
            if look["port_taken"]
        },
        "nothing was changed on any host",
    )


def _changes_ca(host: FleetHost, look: JsonObject, secrets: FleetSecrets) -> bool:
    """Whether a running node would switch between a CA file and its token's CA."""
    return bool(look["node_pid"]) and look["own_ca"] != bool(secrets.authority or host.settings.tls_ca)


async def _prepare_restart(host: FleetHost, look: JsonObject, secrets: FleetSecrets) -> None:
    """Writes outdated files and reloads the systemd unit if needed."""
    await _write_live_files(host, look, secrets)
    await host.put_files(secrets, look["differing"])
    if look["service"]["kind"] == "systemd" and (look["differing"] or not look["service"]["installed"]):
        await host.order("install_service")


# -- down ------------------------------------------------------------------------------------------------------------


async def down(
    fleet: Fleet, *, drain: bool, kill_jobs: bool, keep_jobs: bool, accept_pause: bool, drain_seconds: float
) -> JsonObject:
    """Stops the nodes and keeps their data.

    Fails if the remaining voters would lose quorum, or if jobs run and no option specifies what happens to them.
    """
    async with fleet.pool(changing="down") as pool:
        looks = await pool.all(lambda host: host.order("look", files=[]))
        if not accept_pause:
            facts = await settled_facts(pool, lambda facts: not facts.behind)
            _check_majority(facts, {host.plan.node_id for host in pool.hosts.values()})
        if drain:
            await _drain(fleet, pool, looks, drain_seconds)
            looks = await pool.all(lambda host: host.order("look", files=[]))
        running = {name: count for name, look in looks.items() if (count := _running(look))}
        if not keep_jobs and not kill_jobs:
            _check_no_jobs(running, "; or, for a short stop, keep them running: --keep-jobs")
        stopped = await pool.all(lambda host: _stop(host, kill_jobs))
    jobs = sum(running.values())
    return {
        "stopped": sorted(name for name, was in stopped.items() if was),
        "jobs_ended": jobs if kill_jobs else 0,
        "jobs_running": 0 if kill_jobs else jobs,
    }


def _check_majority(facts: RollingFacts, leaving: Set[str]) -> None:
    """Raises Failed if the remaining voters would lose quorum. Stopping all of them is allowed."""
    voters, serving = facts.voters, facts.voters & facts.serving
    left, needed = serving - leaving, majority(len(voters)) if voters else 0
    if left and len(left) < needed <= len(serving):
        raise CommandFailed(
            f"{', '.join(sorted(serving & leaving))}: the cluster would lose quorum, with {len(left)} of "
            f"{len(voters)} voters serving and {needed} needed; nothing was stopped",
            "stop fewer nodes, or all; to remove them permanently: p2pctl fleet remove; to continue: --accept-pause",
        )


def jobs_are(number: int) -> str:
    return "1 job is" if number == 1 else f"{number} jobs are"


def _check_no_jobs(running: dict[str, int], or_else: str = "") -> None:
    """`running` counts the jobs of each host that has any."""
    if running:
        where = ", ".join(f"{count} on {name}" for name, count in sorted(running.items()))
        raise CommandFailed(
            f"{jobs_are(sum(running.values()))} running ({where}); nothing was stopped",
            f"wait for them: --drain; kill them: --kill-jobs{or_else}",
        )


async def remove(
    fleet: Fleet,
    leaving: frozenset[str],
    *,
    drain: bool,
    kill_jobs: bool,
    drain_seconds: float,
    force: bool,
    erase: bool,
) -> JsonObject:
    """Removes hosts permanently, even unreachable ones. Running nodes first hand over their votes and files.

    ``not_erased`` has the reason for each host that still has the cluster's credentials, and ``files`` says what
    remains of users' files on the others. `erase` deletes those files, unless the hand-over may be incomplete.
    """
    async with fleet.pool() as pool:
        looks, errors = await pool.each(lambda host: host.order("look", files=[]))
        staying = [host for name, host in pool.hosts.items() if name not in leaving and name in looks]
        serving = [host for host in staying if looks[host.name]["node"]]
        if not serving:
            raise CommandFailed(
                "no other host has a responding node; nothing was changed",
                "to stop the whole cluster: p2pctl fleet down",
            )
        await pool.hold("remove", rolls=True)
        nodes = {plan.name: plan.node_id for plan in fleet.chosen if plan.name in leaving}
        gone = sorted(leaving - looks.keys())
        peers = looks[serving[0].name]["node"]["peers"]
        alive = [name for name in gone if peers.get(nodes[name], {}).get("state") == "alive"]
        if alive:
            raise CommandFailed(
                f"{', '.join(alive)}: its node is alive, and cannot be reached by ssh; nothing was changed",
                "; ".join(dict.fromkeys(str({**pool.absent, **errors}[name]) for name in alive)),
            )
        reached = {name: looks[name] for name in leaving if name in looks}
        if not drain and not kill_jobs:
            _check_no_jobs({name: count for name, look in reached.items() if (count := _running(look))})
        via = serving[0]
        locked = (await via.order("credentials"))["removed"]  # such a node may run, but can hand nothing over
        running = sorted(
            nodes[name] for name, look in reached.items() if look["node_pid"] and nodes[name] not in locked
        )
        down = set(nodes.values()).difference(running)
        if down:
            fleet.say("", removal.checking_line(down))
        lost = await hand_over.lost_with(via, down)
        if lost and not force:
            hand_over.check_stopped(lost, {nodes[name] for name in reached})
        await _remove_votes(via, down, fleet.say)
        unsafe = await hand_over.hand_over(
            via, running, fleet.say, move_jobs=kill_jobs and not drain, seconds=drain_seconds, force=force
        )
        await _remove_votes(via, set(running), fleet.say)
        erase = erase and not unsafe and lost == []
        await pool.all(lambda host: _stop(host, kill_jobs or force or erase), reached)
        locked = await hand_over.mark_removed(via, nodes.values())
        files, kept = await lock_out.erase(pool, reached, looks[via.name]["node"]["cluster_id"], files=erase)
        kept |= dict.fromkeys(gone, "it cannot be reached")
        voters = await _wait_for_new_voters(via, wanted_voters(fleet.inventory, leaving), fleet.say)
        await login.forget_hosts(via, fleet.inventory, leaving)
    access: JsonObject = {"locked_out": sorted(name for name in leaving if nodes[name] in locked), "not_erased": kept}
    access |= {"files": files, "erased_files": erase}
    return {"removed": sorted(leaving), "gone": gone, "voters": voters, "unsafe": unsafe, "lost": lost, **access}


async def _remove_votes(host: FleetHost, nodes: set[str], say: Say) -> None:
    """Removes `nodes` from the voters through `host`, which stays in the cluster."""
    table = await host.ask("GET", "/admin/voters")
    for row in [*table["voters"], *table["learners"]]:
        if row["node"] in nodes:
            say("", f"removing {row['node']} from the voters")
            try:
                await host.ask("POST", "/admin/voters/remove", {"node": row["node"]}, seconds=70.0)
            except CommandFailed as error:
                if error.status != 404:  # the autopilot was faster
                    raise


async def _wait_for_new_voters(host: FleetHost, wanted: int, say: Say) -> list[str]:
    """The voters after the autopilot has replaced those that left, or after REPLACED_SECONDS."""
    until, is_announced = time.monotonic() + REPLACED_SECONDS, False
    while True:
        voters = [row["node"] for row in (await host.ask("GET", "/admin/voters"))["voters"]]
        if len(voters) >= wanted or time.monotonic() > until:
            return voters
        if not is_announced:
            is_announced = True
            say("", f"waiting up to {REPLACED_SECONDS:g} s for another node to become a voter")
        await asyncio.sleep(POLL_SECONDS)


def _running(look: JsonObject) -> int:
    return sum(job["state"] != "exited" for job in look["jobs"])


async def _drain(fleet: Fleet, pool: HostPool, looks: dict[str, JsonObject], seconds: float) -> None:
    """Drains the nodes and waits for their jobs to finish. Raises Failed after `seconds`."""
    nodes = {name: pool.hosts[name] for name, look in looks.items() if look["node_pid"]}
    for name, host in nodes.items():
        # keep an existing reason, so that `up` does not cancel that drain
        if not _member(host, looks[name]).get("draining"):
            await host.ask("POST", f"/nodes/{host.plan.node_id}/drain", {"reason": DOWN_REASON})
    began, reported = time.monotonic(), -1
    while True:
        counts = await pool.all(_running_now, nodes)
        left = sum(counts.values())
        if not left:
            return
        if left != reported:
            reported = left
            fleet.say("", f"{jobs_are(left)} still running")
        passed = time.monotonic() - began
        if passed > seconds:
            raise CommandFailed(
                f"{jobs_are(left)} still running after {seconds:g} s; nothing was stopped, and the nodes stay drained",
                "wait longer: --drain-seconds; kill them: --kill-jobs; or cancel the drain: p2pctl fleet up",
            )
        # Back off, since jobs may take hours.
        await asyncio.sleep(min(max(POLL_SECONDS, passed / 20), DRAIN_POLL_SECONDS))


async def _running_now(host: FleetHost) -> int:
    """Also counts jobs whose exit is unreported, since stopping the node would delay the report until it restarts."""
    look = await host.order("look", files=[])
    return max(_running(look), int(_member(host, look).get("running_jobs") or 0))


def _member(host: FleetHost, look: JsonObject) -> JsonObject:
    """The node's own member entry; empty if the node does not respond."""
    return dict(((look["node"] or {}).get("peers") or {}).get(host.plan.node_id, {}))


async def _stop(host: FleetHost, kill_jobs: bool) -> bool:
    """Returns whether a node was running."""
    result = await host.order("stop", seconds=240.0)
    await host.order("disable")
    if kill_jobs:
        await host.order("end_runner", within=120.0)
    host.say("stopped")
    return result["stopped"] is not None


# -- run -------------------------------------------------------------------------------------------------------------


async def run(fleet: Fleet, command: str, seconds: float, on_line: Say) -> JsonObject:
    """Runs a shell command on each host, streaming output to `on_line`. Needs only sshd, so it can install Python."""

    async def run_on_host(plan: HostPlan) -> int:
        def line(text: str) -> None:
            on_line(plan.name, text)

        async with Remote(plan, fleet.inventory, accept_new=fleet.accept_new) as remote:
            done = await remote.run(command, seconds=seconds, on_line=line, on_error_line=line, in_login_shell=True)
            return done.code

    codes, errors = await spread({plan.name: plan for plan in fleet.chosen}, run_on_host, fleet.parallel)
    return {"exit_codes": codes, "failed": {name: str(error) for name, error in errors.items()}}
