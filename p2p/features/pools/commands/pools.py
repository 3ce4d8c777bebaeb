"""``pools``: rent nodes from Slurm, Kubernetes or a cloud while jobs wait for them."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Annotated, Any

import typer

from coordination.wording import count, span
from p2p.cli.access import secret_releases
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, listing, option, with_options
from p2p.cli.output.shapes import plain
from p2p.cli.output.terminal import Table
from p2p.features.pools.commands import flags
from p2p.features.pools.commands.flags import PoolFlags
from p2p.system.errors import Usage

app = typer.Typer(help="Add nodes from Slurm, Kubernetes or a cloud while jobs wait, and release them when idle.")

CHECK_SECONDS, POLL_SECONDS = 15.0, 0.2
MOST_CHARS = 2_000  # of a note below the tables
_ENDED = ["the credentials of its untrusted nodes have ended, so they stop, and their jobs run again elsewhere"]

Name = Annotated[str, argument("NAME", "Name of the pool.")]


@listing(app)
@command(app, "list")
def pools(call: Invocation) -> CommandResult:
    """List the pools with their machines and spending."""
    return _shown(call.client().get("/pools"))


@command(app, "add")
@with_options(flags.OPTIONS)
def add(
    call: Invocation,
    name: Name,
    provider: Annotated[str | None, option("--provider", "KIND", "slurm, kubernetes or command.")] = None,
    **options: Any,
) -> CommandResult:
    """Add a pool. The leader requests its machines when pending jobs need them.

    Example: p2pctl nodes pools add campus --provider slurm --resources a100.yaml --max 8 --wall-time 4h. The scripts of
    the command provider are stored in the cluster, and run on the leader. The machines are untrusted by default if the
    cluster confines its members' jobs. On a terminal, the command then asks whether they may have your secrets.
    """
    given = PoolFlags(**options)
    required = {"--provider": provider, "--resources": given.resources, "--max": given.max_nodes}
    if provider == "command":
        required |= {f"--{which}": path for which, path in given.scripts.items()}
    if missing := [which for which, value in required.items() if value is None]:
        raise Usage(f"missing {', '.join(missing)}", "see p2pctl nodes pools add --help")
    flags.check_name(name)
    call.client().post("/pools", {"name": name, "provider": provider, **flags.body(call, name, given, is_new=True)})
    result = _once_listed(call, name)
    listed = result.data["pools"]
    if any(pool["name"] == name and not pool["trusted"] for pool in listed):
        return CommandResult(result.data, [*_lines(listed), *secret_releases.offer(call.client(), name)])
    return result


@command(app, "set")
@with_options(flags.OPTIONS)
def set_it(call: Invocation, name: Name, **options: Any) -> CommandResult:
    """Change settings of a pool. The others stay as they are, except that --secret replaces all secrets."""
    if not (body := flags.body(call, name, PoolFlags(**options), is_new=False)):
        raise Usage("there is no setting to change", "see p2pctl nodes pools set --help")
    call.client().post(_path(name), body)
    return _once_listed(call, name)


@command(app, "pause")
def pause(call: Invocation, name: Name) -> CommandResult:
    """Stop requesting machines. The pool's nodes stay until they are idle."""
    return _shown(call.client().post(f"{_path(name)}/pause", {}))


@command(app, "resume")
def resume(call: Invocation, name: Name) -> CommandResult:
    """Request machines again. This also ends the wait after a failure, and cancels a removal."""
    return _shown(call.client().post(f"{_path(name)}/resume", {}))


@command(app, "remove")
def remove(
    call: Invocation,
    name: Name,
    force: Annotated[bool, flag("--force", "Forget the pool now, without deleting its machines.")] = False,
) -> CommandResult:
    """Remove a pool. Its nodes finish their jobs and hand over their files, and are then released."""
    before = [pool for pool in call.client().get("/pools")["pools"] if pool["name"] == name] if force else []
    is_untrusted = any(not machine["trusted"] for pool in before for machine in pool["machines"])
    response = call.client().delete(_path(name) + ("?force=1" if force else ""))
    if abandoned := response.get("abandoned"):
        return CommandResult(
            response, [f"removed {name}; delete these machines yourself: {' '.join(abandoned)}", *_ENDED * is_untrusted]
        )
    if left := next((pool["machines"] for pool in response["pools"] if pool["name"] == name), None):
        return CommandResult(
            response, [f"{name} is removed when its machines are released ({len(left)} left): p2pctl nodes pools"]
        )
    return CommandResult(response, [f"removed {name}"])


def _path(name: str) -> str:
    flags.check_name(name)
    return f"/pools/{name}"


def _once_listed(call: Invocation, name: str) -> CommandResult:
    """Waits briefly for the provider's first response, so that a wrong option or script shows now."""
    client, deadline = call.client(), time.monotonic() + CHECK_SECONDS
    while True:
        response = client.get("/pools")
        is_awaited = any(
            pool["name"] == name and not (pool["listed_at"] or pool["error"]) for pool in response["pools"]
        )
        if not is_awaited or time.monotonic() >= deadline:
            return _shown(response)
        time.sleep(POLL_SECONDS)


def _shown(response: JsonObject) -> CommandResult:
    return CommandResult(response, _lines(response["pools"]))


def _lines(pools: Sequence[JsonObject]) -> list[str | Table]:
    if not pools:
        return ["there are no pools; to add one: p2pctl nodes pools add --help"]
    header = ("POOL", "PROVIDER", "STATUS", "NODES", "EACH", "IDLE", "PRICE/H", "SPENT", "TRUSTED")
    shown: list[str | Table] = [Table(header, list(map(_pool_row, pools)))]
    if machines := [_machine_row(machine) for pool in pools for machine in pool["machines"]]:
        shown += ["", Table(("MACHINE", "STATE", "AGE", "COST", "NOTE"), machines)]
    if notes := [plain(note, MOST_CHARS) for pool in pools for note in (_note(pool), *_of_trust(pool)) if note]:
        shown += ["", *notes]
    return shown


def _pool_row(pool: JsonObject) -> list[str]:
    per_machine = pool["resources"]
    gpus = f", {per_machine['gpus']} x {per_machine['gpu_model'] or 'GPU'}" if per_machine["gpus"] else ""
    return [
        pool["name"],
        pool["provider"],
        pool["status"],
        f"{len(pool['machines'])} of {pool['max_nodes']}",
        plain(f"{per_machine['cpus']:g} CPU{'' if per_machine['cpus'] == 1 else 's'}{gpus}"),
        span(pool["idle_seconds"]),
        f"{pool['price_per_hour']:,.2f}",
        f"{pool['spent']:,.2f}" + ("" if pool["budget"] is None else f" of {pool['budget']:,.2f}"),
        "yes" if pool["trusted"] else "no",
    ]


def _machine_row(machine: JsonObject) -> list[str]:
    age = span(max(time.time() - machine["requested_at"], 0))
    return [machine["name"], machine["state"], age, f"{machine['cost']:,.2f}", plain(machine["message"])]


def _of_trust(pool: JsonObject) -> list[str]:
    if pool["trusted"]:
        return []
    name, notes = pool["name"], []
    if pool["unused"]:
        notes.append(f"{name}: untrusted nodes accept no connections, so they ignore {', '.join(pool['unused'])}")
    if earlier := [machine["name"] for machine in pool["machines"] if machine["trusted"]]:
        notes.append(f"{name}: these earlier machines have the cluster token: {' '.join(earlier)}")
    return notes


def _note(pool: JsonObject) -> str:
    """Says what the table does not."""
    name, limit, error = pool["name"], pool["limit"], pool["error"]
    is_in_table = pool["status"] != "active" or limit == f"is limited to {count(pool['max_nodes'], 'node')}"
    if limit and not is_in_table:
        return f"{name} {limit}"
    return f"{name}: {error}" if error else ""
