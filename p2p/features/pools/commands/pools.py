"""``pools``: rent nodes from Slurm, Kubernetes or a cloud while jobs wait for them."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

import typer

from p2p.cli.call import Answer, Call, JsonObject, command, listing
from p2p.features.pools.commands import flags, output
from p2p.features.pools.commands.flags import Given
from p2p.system.errors import Usage

app = typer.Typer(help="Add nodes from Slurm, Kubernetes or a cloud while jobs wait, and release them when idle.")

CHECK_SECONDS, POLL_SECONDS = 15.0, 0.2


def _option(name: str, metavar: str, help: str) -> Any:
    return typer.Option(name, metavar=metavar, help=help)


Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the pool.")]
ResourcesFile = Annotated[Path | None, _option("--resources", "FILE", "YAML file that describes each machine.")]
Max = Annotated[int | None, _option("--max", "N", "Maximum number of machines at the same time.")]
Idle = Annotated[str | None, _option("--idle", "TIME", "Release a node after this time without jobs (10m).")]
Join = Annotated[str | None, _option("--join-timeout", "TIME", "Release a machine that has not joined by then (15m).")]
Wall = Annotated[str | None, _option("--wall-time", "TIME", "Lifetime of a machine, or `none`.")]
Price = Annotated[str | None, _option("--price-per-hour", "AMOUNT", "Price of one machine. Cheap pools grow first.")]
Budget = Annotated[str | None, _option("--budget", "AMOUNT", "Limit of the pool's total spending, or `none`.")]
Secret = Annotated[list[str] | None, _option("--secret", "VAR[=NAME]", "Secret for the provider's commands.")]
Option = Annotated[list[str] | None, _option("--option", "KEY=VALUE", "Option of the provider. KEY= removes it.")]
NodeOption = Annotated[list[str] | None, _option("--node-option", "KEY=VALUE", "How a machine installs its node.")]
Inventory = Annotated[Path | None, _option("--inventory", "FILE", "Fleet inventory whose CA signs the certificate.")]
Up = Annotated[Path | None, _option("--up", "FILE", "Script that starts the machine named $1.")]
Down = Annotated[Path | None, _option("--down", "FILE", "Script that deletes the machine named $1.")]
List = Annotated[Path | None, _option("--list", "FILE", "Script that prints the names of the machines.")]


@listing(app)
def pools(call: Call) -> Answer:
    """List the pools with their machines and spending."""
    return _shown(call.client().get("/pools"))


@command(app, "list")
def list_them(call: Call) -> Answer:
    """List the pools with their machines and spending."""
    return _shown(call.client().get("/pools"))


@command(app, "add")
def add(
    call: Call,
    name: Name,
    provider: Annotated[str | None, _option("--provider", "KIND", "slurm, kubernetes or command.")] = None,
    resources: ResourcesFile = None,
    max_nodes: Max = None,
    idle: Idle = None,
    join: Join = None,
    wall: Wall = None,
    price: Price = None,
    budget: Budget = None,
    secret: Secret = None,
    option: Option = None,
    node_option: NodeOption = None,
    inventory: Inventory = None,
    up: Up = None,
    down: Down = None,
    list_script: List = None,
) -> Answer:
    """Add a pool. The leader requests its machines when pending jobs need them.

    Example: p2pctl nodes pools add campus --provider slurm --resources a100.yaml --max 8 --wall-time 4h. The scripts of
    the command provider are stored in the cluster, and run on the leader.
    """
    required = {"--provider": provider, "--resources": resources, "--max": max_nodes}
    scripts = {"up": up, "down": down, "list": list_script}
    if provider == "command":
        required |= {f"--{which}": path for which, path in scripts.items()}
    if missing := [flag for flag, value in required.items() if value is None]:
        raise Usage(f"missing {', '.join(missing)}", "see p2pctl nodes pools add --help")
    flags.check_name(name)
    given = Given(
        resources, max_nodes, idle, join, wall, price, budget, secret, option, node_option, inventory, scripts
    )
    call.client().post("/pools", {"name": name, "provider": provider, **flags.body(call, name, given, is_new=True)})
    return _once_listed(call, name)


@command(app, "set")
def set_it(
    call: Call,
    name: Name,
    resources: ResourcesFile = None,
    max_nodes: Max = None,
    idle: Idle = None,
    join: Join = None,
    wall: Wall = None,
    price: Price = None,
    budget: Budget = None,
    secret: Secret = None,
    option: Option = None,
    node_option: NodeOption = None,
    inventory: Inventory = None,
    up: Up = None,
    down: Down = None,
    list_script: List = None,
) -> Answer:
    """Change settings of a pool. The others stay as they are, except that --secret replaces all secrets."""
    scripts = {"up": up, "down": down, "list": list_script}
    given = Given(
        resources, max_nodes, idle, join, wall, price, budget, secret, option, node_option, inventory, scripts
    )
    if not (body := flags.body(call, name, given, is_new=False)):
        raise Usage("there is no setting to change", "see p2pctl nodes pools set --help")
    call.client().post(_path(name), body)
    return _once_listed(call, name)


@command(app, "pause")
def pause(call: Call, name: Name) -> Answer:
    """Stop requesting machines. The pool's nodes stay until they are idle."""
    return _shown(call.client().post(f"{_path(name)}/pause", {}))


@command(app, "resume")
def resume(call: Call, name: Name) -> Answer:
    """Request machines again. This also ends the wait after a failure, and cancels a removal."""
    return _shown(call.client().post(f"{_path(name)}/resume", {}))


@command(app, "remove")
def remove(
    call: Call,
    name: Name,
    force: Annotated[
        bool, typer.Option("--force", help="Forget the pool now, and leave its machines running.")
    ] = False,
) -> Answer:
    """Remove a pool. Its nodes finish their jobs and hand over their files, and are then released."""
    response = call.client().delete(_path(name) + ("?force=1" if force else ""))
    if abandoned := response.get("abandoned"):
        return Answer(response, [f"removed {name}; delete these machines yourself: {' '.join(abandoned)}"])
    if left := next((pool["machines"] for pool in response["pools"] if pool["name"] == name), None):
        return Answer(
            response, [f"{name} is removed when its machines are released ({len(left)} left): p2pctl nodes pools"]
        )
    return Answer(response, [f"removed {name}"])


def _path(name: str) -> str:
    flags.check_name(name)
    return f"/pools/{quote(name, safe='')}"


def _once_listed(call: Call, name: str) -> Answer:
    """Waits briefly for the provider's first response, so that a wrong option or script shows now."""
    client, deadline = call.client(), time.monotonic() + CHECK_SECONDS
    while True:
        response = client.get("/pools")
        is_awaited = any(one["name"] == name and not (one["listed_at"] or one["error"]) for one in response["pools"])
        if not is_awaited or time.monotonic() >= deadline:
            return _shown(response)
        time.sleep(POLL_SECONDS)


def _shown(response: JsonObject) -> Answer:
    return Answer(response, output.lines(response["pools"]))
