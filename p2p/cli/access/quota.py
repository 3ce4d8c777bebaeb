"""``quota``: limit what each user's jobs may hold at the same time."""

from __future__ import annotations

import math
from typing import Annotated, Any
from urllib.parse import quote

import typer

from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, listing, option
from p2p.cli.output.terminal import Table, say
from p2p.system.errors import Usage

app = typer.Typer(help="Limit the GPUs, CPUs and running jobs of each user.")
RESOURCES = ("gpus", "cpus", "jobs")
DEFAULT, UNLIMITED = "*", "unlimited"

User = Annotated[str | None, argument("USER", "Name of the user.")]
Default = Annotated[bool, flag("--default", "The default quota, which applies to each user separately.")]


def _limit(name: str, what: str) -> Any:
    return option(name, "N", f"Maximum number of {what}, or `unlimited`.")


@listing(app)
def quota(call: Invocation) -> CommandResult:
    """List quotas with each user's usage."""
    return _shown(call.client().read("/quotas"))


@command(app, "list")
def list_them(call: Invocation) -> CommandResult:
    """List quotas with each user's usage. HELD is the number of pending jobs that the quota holds back."""
    return _shown(call.client().read("/quotas"))


@command(app, "set")
def set_limits(
    call: Invocation,
    user: User = None,
    default: Default = False,
    gpus: Annotated[str | None, _limit("--gpus", "GPUs in use")] = None,
    cpus: Annotated[str | None, _limit("--cpus", "cores in use")] = None,
    jobs: Annotated[str | None, _limit("--jobs", "running jobs")] = None,
) -> CommandResult:
    """Set limits for a user, or with --default for everyone. Other limits stay as they are.

    Example: p2pctl cluster quota set ann --gpus 4. A job that would exceed a limit waits. Running jobs continue.
    """
    given = zip(RESOURCES, (gpus, cpus, jobs), strict=True)
    body = {"user": _name(user, default), **{name: _amount(name, text) for name, text in given if text is not None}}
    if len(body) == 1:
        raise Usage("there is no limit to set", "specify --gpus, --cpus or --jobs")
    return _shown(call.client().post("/quotas", body))


@command(app, "clear")
def clear(call: Invocation, user: User = None, default: Default = False) -> CommandResult:
    """Delete a user's quota, so that the default applies, or with --default delete the default."""
    name = _name(user, default)
    return _shown(call.client().delete(f"/quotas/{quote(name, safe='')}"))


def _name(user: str | None, default: bool) -> str:
    if bool(user) == default:
        raise Usage("specify either a user or --default")
    return user or DEFAULT


def _amount(resource: str, text: str) -> float | str:
    if text == UNLIMITED:
        return text
    try:
        amount = int(text) if resource == "jobs" or text.isdigit() else float(text)
    except ValueError:
        amount = -1
    if not 0 <= amount < math.inf:
        number = "a whole number" if resource == "jobs" else "a number"
        raise Usage(f"--{resource}: must be {number} of at least 0, or {UNLIMITED}")
    return amount


def _shown(response: JsonObject) -> CommandResult:
    if warning := response.get("warning"):
        say(warning)
    rows = [
        [
            row["user"],
            *(_used(row["usage"][name], row["limits"][name]) for name in RESOURCES),
            str(row["jobs_over_quota"]),
        ]
        for row in response["users"]
    ]
    lines: list[str | Table] = [Table(("USER", "GPUS", "CPUS", "JOBS", "HELD"), rows)] if rows else []
    default = [f"--{name} {limit}" for name, limit in response["default"].items() if limit is not None]
    if default:
        lines.append(f"default for each user: {' '.join(default)}")
    elif not any(row["own"] for row in response["users"]):
        lines.append("there are no quotas; to set one: p2pctl cluster quota set USER --gpus N")
    return CommandResult(response, lines)


def _used(usage: float, limit: float | None) -> str:
    return str(usage) if limit is None else f"{usage} of {limit}"
