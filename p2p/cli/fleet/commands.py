"""The ``p2pctl fleet`` commands: their options, progress display and output. `p2p.deploy.orders` does the work.

The docstrings of the commands are their help texts.
"""

from __future__ import annotations

import asyncio
import inspect
import shlex
import shutil
import sys
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property, wraps
from pathlib import Path
from typing import Annotated, Any

import typer

from coordination import removal
from p2p.cli.call import CommandResult, Invocation, argument, command, flag, option
from p2p.cli.fleet import invites, output
from p2p.cli.output import cluster as show
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table
from p2p.deploy import new_hosts, orders, package
from p2p.deploy.host_pool import DEFAULT_PARALLEL
from p2p.deploy.inventory import Inventory, find, load
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.orders import Fleet
from p2p.deploy.tunnel import SshTunnel
from p2p.system.errors import Usage

app = typer.Typer(help="Install, start, upgrade and stop nodes on many hosts over SSH.")

Wait = Annotated[float, option("--wait", "SECONDS", "Time limit for a node to become ready.", min=1, max=3_600)]
PackageName = Annotated[
    str | None, option("--package", "WHAT", "Wheel or checkout to install (default: the running p2pctl).")
]
Wheelhouse = Annotated[
    Path | None, option("--wheelhouse", "DIR", "Folder of wheels to use instead of a package index.")
]
AcceptPause = Annotated[
    bool,
    flag("--accept-pause", "Proceed if only one or two nodes replicate the queue. Writes pause while one restarts."),
]
Drain = Annotated[bool, flag("--drain", "Start no new jobs, and wait for running jobs to finish.")]
DrainSeconds = Annotated[float, option("--drain-seconds", "SECONDS", "Time limit for draining the nodes.", min=1)]
KillJobs = Annotated[bool, flag("--kill-jobs", "Terminate running jobs: SIGTERM, then SIGKILL after the grace period.")]
WAIT_SECONDS = 120.0


@dataclass
class Hosts:
    """The hosts that a command acts on. Each field after `call` is an option that `fleet_command` adds."""

    call: Invocation
    file: Annotated[
        Path | None,
        option(
            "--inventory",
            "FILE",
            "File that lists the hosts (default: config/hosts.yaml, or else ~/.config/p2p/fleet/hosts.yaml).",
        ),
    ] = None
    limit: Annotated[str | None, option("--limit", "HOST,HOST", "Act only on these hosts.")] = None
    skip: Annotated[str | None, option("--skip", "HOST,HOST", "Leave out these hosts.")] = None
    parallel: Annotated[int, option("--parallel", "N", "Number of hosts to act on concurrently.", min=1, max=256)] = (
        DEFAULT_PARALLEL
    )
    accept_new: Annotated[
        bool, flag("--accept-new-host-keys", "Trust and record SSH host keys that are not in known_hosts.")
    ] = False

    @cached_property
    def inventory(self) -> Inventory:
        return load(find(self.file))

    def add(self, destinations: list[str]) -> list[str]:
        """Adds the hosts that the inventory lacks, and returns their names."""
        addition = new_hosts.plan(find(self.file), destinations)
        self.inventory = addition.draft
        for note in self.run(lambda fleet: new_hosts.add(fleet, addition.entries)):
            terminal.err(terminal.plain(note))  # now, because the file stays changed if `up` fails
        del self.inventory
        return list(addition.entries)

    def run(
        self, work: Callable[[Fleet], Coroutine[Any, Any, Any]], *, wait: float = WAIT_SECONDS, quiet: bool = False
    ) -> Any:
        """Runs `work` on the chosen hosts, shows its progress, and returns its result."""
        chosen = self.inventory.chosen(self.limit, self.skip)
        progress = _Progress([host.name for host in chosen], silent=self.call.as_json, quiet=quiet)
        fleet = Fleet(
            inventory=self.inventory,
            chosen=chosen,
            say=progress.say,
            parallel=self.parallel,
            wait_seconds=wait,
            accept_new=self.accept_new,
        )
        with progress.shown():
            return asyncio.run(work(fleet))


def fleet_command(
    *, without: tuple[str, ...] = (), **options: Any
) -> Callable[[Callable[..., CommandResult | None]], Any]:
    """Registers a function whose first parameter is `Hosts`, with the options of `Hosts` except those in `without`."""
    call, *shared = (p for p in inspect.signature(Hosts, eval_str=True).parameters.values() if p.name not in without)

    def add(function: Callable[..., CommandResult | None]) -> Any:
        @wraps(function)
        def run(call: Invocation, **values: Any) -> CommandResult | None:
            return function(Hosts(call, **{p.name: values.pop(p.name) for p in shared}), **values)

        _, *own = inspect.signature(function, eval_str=True).parameters.values()
        run.__signature__ = inspect.Signature([call, *own, *shared])  # type: ignore[attr-defined]
        return command(app, function.__name__, remote=False, **options)(run)

    return add


@app.callback()
def fleet() -> None:
    """Install, start, upgrade and stop nodes on many hosts over SSH.

    Start with `p2pctl fleet up HOST…`, which writes the inventory that the other commands read. See
    docs/operating/fleet.md. Nothing is changed unless all chosen hosts are reachable.
    """


@fleet_command()
def up(
    hosts: Hosts,
    destinations: Annotated[
        list[str] | None, argument("[HOST]…", "Hosts to add to the inventory, as HOST, USER@HOST:PORT or an ssh alias.")
    ] = None,
    package_: PackageName = None,
    wheelhouse: Wheelhouse = None,
    wait: Wait = WAIT_SECONDS,
    readmit: Annotated[str | None, option("--readmit", "HOST,HOST", "Removed hosts that may join again.")] = None,
    apparmor: Annotated[
        bool,
        flag(
            "--apparmor",
            "Use sudo to install the AppArmor profile that confinement needs on Ubuntu 24.04. "
            "Exit with 1 if jobs can still leave their confinement on a host.",
        ),
    ] = False,
) -> CommandResult:
    """Create a cluster: install the package, write the settings, start the nodes and log in. Safe to repeat.

    For example: p2pctl fleet up box-1 box-2 ann@203.0.113.13:2222

    A new cluster gets its own CA. A host without Python 3.11 or newer gets one from uv, without root. Running
    nodes are not restarted. Changes that need a restart are reported.
    """
    what = package.find(package_)
    added = hosts.add(destinations) if destinations else []
    inventory = hosts.inventory
    wanted = inventory.named("--readmit", readmit) if readmit is not None else set()
    if left_out := wanted - {host.name for host in inventory.chosen(hosts.limit, hosts.skip)}:
        raise Usage(f"--readmit: {', '.join(sorted(left_out))} is left out by --limit or --skip")
    result = hosts.run(lambda fleet: orders.up(fleet, what, wheelhouse, wanted, apparmor=apparmor), wait=wait)
    result["added"] = added
    lines = [f"{name}: {', '.join(did)}" for name, did in sorted(result["hosts"].items()) if did]
    if not result["changed"] and not result["notes"]:
        lines.append("nothing to do: every host is up to date")
    lines += map(terminal.plain, result["notes"])
    warnings = show.fault_tolerance(result)
    warnings += output.open_hosts(inventory, result, tried_sudo=apparmor)
    has_failed = apparmor and (result["open_hosts"] or result["unchecked_hosts"])
    steps = [*output.login(result["login"]), *output.next_steps(inventory, result)]
    return CommandResult(result, [*lines, _table(result), *warnings, *steps], 1 if has_failed else 0)


@fleet_command()
def status(hosts: Hosts) -> CommandResult:
    """Show the hosts and their nodes, including unreachable hosts. Exits with 1 unless every node is ready."""
    result = hosts.run(orders.status)
    well = all(row.get("ready") for row in result["nodes"])
    failed = [row for row in result["nodes"] if row["ssh"] != "ok"]
    reasons = [*(row["ssh"] for row in failed), *dict.fromkeys(f"  {row['hint']}" for row in failed if row["hint"])]
    leads = f"{result['leader']} leads" if result["leader"] else "the nodes do not agree on a leader"
    if len(failed) == len(result["nodes"]):
        leads = "no host could be checked, so the state of the cluster is unknown"
    warnings = show.fault_tolerance(result)
    if any(row.get("token_rotated") for row in result["nodes"]):
        warnings.append("the token was rotated; to update the token files here and on the hosts: p2pctl fleet up")
    return CommandResult(result, [_table(result), *reasons, leads, *warnings], 0 if well else 1)


@fleet_command()
def restart(hosts: Hosts, wait: Wait = WAIT_SECONDS, accept_pause: AcceptPause = False) -> CommandResult:
    """Restart the nodes one at a time, the leader last, with the inventory's settings. Jobs keep running.

    The command stops at the first node that does not come back, and never takes down a majority of the voters (the
    nodes that replicate the queue).
    """
    result = hosts.run(lambda fleet: orders.restart(fleet, accept_pause=accept_pause), wait=wait)
    warnings = output.open_hosts(hosts.inventory, result)
    return CommandResult(
        result, [*result["notes"], f"restarted: {', '.join(result['done'])}", _table(result), *warnings]
    )


@fleet_command()
def upgrade(
    hosts: Hosts,
    package_: PackageName = None,
    wheelhouse: Wheelhouse = None,
    wait: Wait = WAIT_SECONDS,
    accept_pause: AcceptPause = False,
) -> CommandResult:
    """Install another release, then restart the nodes one at a time, the leader last. Jobs keep running.

    If a node does not come back, it is rolled back to its previous release and the upgrade stops.
    """
    what = package.find(package_)
    result = hosts.run(lambda fleet: orders.upgrade(fleet, what, wheelhouse, accept_pause=accept_pause), wait=wait)
    done = (
        f"upgraded to {result['release']}: {', '.join(result['done'])}"
        if result["done"]
        else f"all have {result['release']}"
    )
    return CommandResult(result, [*result["notes"], done, _table(result), *output.open_hosts(hosts.inventory, result)])


@fleet_command()
def down(
    hosts: Hosts,
    drain: Drain = False,
    drain_seconds: DrainSeconds = 86_400.0,
    kill_jobs: KillJobs = False,
    keep_jobs: Annotated[
        bool, flag("--keep-jobs", "Leave the jobs running. The nodes adopt them again after `up`.")
    ] = False,
    accept_pause: Annotated[
        bool, flag("--accept-pause", "Proceed even if the queue becomes unavailable because most of its replicas stop.")
    ] = False,
) -> CommandResult:
    """Stop the nodes and disable their start at boot. Data, the queue and releases are kept for the next `up`."""
    if keep_jobs and (drain or kill_jobs):
        raise Usage(f"--keep-jobs and {'--drain' if drain else '--kill-jobs'} exclude each other", "give one of them")
    jobs = {"drain": drain, "kill_jobs": kill_jobs, "keep_jobs": keep_jobs}
    result = hosts.run(lambda fleet: orders.down(fleet, **jobs, accept_pause=accept_pause, drain_seconds=drain_seconds))
    left = result["jobs_running"]
    notes = [f"{orders.jobs_are(left)} still running without a node, until: p2pctl fleet up"] if left else []
    return CommandResult(result, [f"stopped: {', '.join(result['stopped']) or 'none was running'}", *notes])


@fleet_command(without=("limit", "skip"))
def remove(
    hosts: Hosts,
    names: Annotated[str, argument("HOST,HOST", "Hosts to remove.")],
    drain: Drain = False,
    drain_seconds: DrainSeconds = 86_400.0,
    kill_jobs: KillJobs = False,
    force: Annotated[
        bool,
        flag(
            "--force",
            "Stop the nodes even if moving their files and queue replicas to other nodes fails. May lose data.",
        ),
    ] = False,
    erase: Annotated[
        bool, flag("--erase", "Also delete stored files, job folders and logs, if the hand-over is complete.")
    ] = False,
) -> CommandResult:
    """Remove hosts from the cluster permanently, including hosts that are already gone.

    A running node first moves its files and its replica of the queue to other nodes. If it is not safe to stop within
    --drain-seconds, or cannot become so, nothing is stopped. For a host that is gone, the output names what was lost.
    The nodes are locked out. On reachable hosts, the token, the key and the queue are deleted, and jobs' files are
    kept unless you pass --erase. Delete the hosts' lines in the inventory afterwards.
    """
    known = hosts.inventory
    leaving = frozenset(known.named("HOST", names))
    options = {"drain": drain, "kill_jobs": kill_jobs, "force": force, "erase": erase}
    result = hosts.run(lambda fleet: orders.remove(fleet, leaving, drain_seconds=drain_seconds, **options))
    where = ", ".join(f"{name} (line {known.lines[name]})" for name in result["removed"])
    voters = f"voters: {', '.join(result['voters'])}"
    out = f"out of the cluster: {', '.join(result['removed'])}"
    warnings = [f"warning: stopped by --force: {line}" for line in result["unsafe"]]
    # Nodes that were stopped by force may have had the only copy of a file, which is not known yet.
    losses = removal.loss_lines(None if result["unsafe"] and not result["lost"] else result["lost"])
    lines = [out, *warnings, *losses, *output.removal(result), *output.user_files(known, result, erase=erase)]
    remains = result["not_erased"] or any(
        installation["command"] or installation["linked"] for installation in result["files"].values()
    )
    return CommandResult(
        result, [*lines, f"now take out of {known.path}: {where}", voters], 1 if erase and remains else 0
    )


@fleet_command(context_settings={"ignore_unknown_options": True})
def run(
    hosts: Hosts,
    command: Annotated[list[str], argument("CMD…", "Command to run, after --. A single word is run by the shell.")],
    seconds: Annotated[float, typer.Option("--seconds", min=1, help="Time limit for the command.")] = 600.0,
) -> CommandResult:
    """Run a command on every host, and prefix each output line with the host's name. Exits with 1 if any run fails."""
    shell_command = command[0] if len(command) == 1 else shlex.join(command)
    lines: list[tuple[str, str]] = []
    width = max(len(host.name) for host in hosts.inventory.chosen(hosts.limit, hosts.skip))

    def on_line(name: str, text: str) -> None:
        if hosts.call.as_json:
            lines.append((name, text))
        else:
            terminal.out(f"{name.ljust(width)}  {terminal.plain(text)}")

    result = hosts.run(lambda fleet: orders.run(fleet, shell_command, seconds, on_line), quiet=True)
    if hosts.call.as_json:
        result["output"] = [{"host": name, "line": text} for name, text in lines]
    bad = [f"{name.ljust(width)}  exit code {code}" for name, code in sorted(result["exit_codes"].items()) if code]
    return CommandResult(result, [*bad, *result["failed"].values()], 1 if bad or result["failed"] else 0)


@fleet_command()
def logs(
    hosts: Hosts,
    lines: Annotated[int, typer.Option("--lines", "-n", min=1, max=5_000, help="Number of lines per node.")] = 20,
) -> CommandResult:
    """Show the end of each node's log, from the systemd journal or logs/p2p.log."""
    result = hosts.run(lambda fleet: orders.log(fleet, lines))
    shown = [
        f"{name}  {terminal.plain(line)}" for name, text in sorted(result["logs"].items()) for line in text.splitlines()
    ]
    return CommandResult(result, [*shown, *result["failed"].values()], 1 if result["failed"] else 0)


@fleet_command()
def tunnel(
    hosts: Hosts,
    port: Annotated[int, typer.Option("--port", min=0, max=65_535, help="Local port; 0 picks a free one.")] = 8770,
) -> None:
    """Forward a port on 127.0.0.1 to a node, for curl, p2pctl and the dashboard, until Ctrl-C.

    If the host or its node fails, the tunnel moves to another of the chosen hosts and keeps the local port.
    """
    hosts.run(lambda fleet: SshTunnel(fleet).run(port), quiet=True)


command(app, "invite")(invites.invite)
app.add_typer(invites.app, name="invites")
command(app, "leave", remote=False)(invites.leave)


class _Progress:
    """Shows progress on stderr, leaving stdout for the result. A terminal gets one line per host, with the current step
    and its duration; these lines disappear on success. Other outputs get one line per event."""

    def __init__(self, hosts: list[str], *, silent: bool, quiet: bool) -> None:
        self._silent, self._quiet, self._began = silent, quiet, time.monotonic()
        self._last = dict.fromkeys(hosts, ("connecting", self._began))
        self._live: Any = None

    def say(self, host: str, text: str) -> None:
        now = time.monotonic()
        if self._silent:
            return
        if self._live is not None and host in self._last:
            self._last[host] = (text or "connected", now)
            return
        if not text:
            return
        line = terminal.plain(f"{now - self._began:6.1f} s  {host + ': ' if host else ''}{text}")
        if self._live is not None:
            self._live.console.print(line)
        else:
            terminal.err(line)

    @contextmanager
    def shown(self) -> Iterator[None]:
        if self._silent or self._quiet or not terminal.can_redraw():
            yield
            return
        from rich.live import Live

        with Live(get_renderable=self._lines, console=terminal.console(sys.stderr), transient=True) as self._live:
            try:
                yield
            except BaseException:
                self._live.transient = False  # the last step of each host helps to explain the error
                raise

    def _lines(self) -> Any:
        """A line for each host. If the window is too small for all, those with the newest events."""
        from rich.text import Text

        now, width = time.monotonic(), max(map(len, self._last))
        room = max(shutil.get_terminal_size().lines - 2, 1)
        newest = sorted(self._last, key=lambda host: self._last[host][1])[-room:]
        lines = [
            terminal.plain(f"{host.ljust(width)}  {now - since:4.0f} s  {text}")
            for host, (text, since) in self._last.items()
            if host in newest
        ]
        return Text("\n".join(lines), no_wrap=True, overflow="ellipsis")


def _table(result: JsonObject) -> Table:
    head = ("HOST", "SSH", "SERVICE", "NODE", "STATE", "ROLE", "READY", "LAG", "JOBS", "VERSION", "RELEASE")
    rows = [_cells(row) for row in result["nodes"]]
    return Table(head, rows)


def _cells(row: JsonObject) -> list[str]:
    if row["ssh"] != "ok":
        return [row["host"], "failed", *["-"] * 9]
    ready = "yes" if row["ready"] else f"no: {row['why_not']}" if row["why_not"] else "no"
    return [
        row["host"],
        "ok",
        f"{row['service']}{'' if row['running'] else ', stopped'}",
        row["node"],
        row["state"] or "-",
        row["role"] or "-",
        ready + (", restart needed" if row["restart_needed"] else ""),
        "-" if row["lag"] is None else str(row["lag"]),
        str(row["jobs"]),
        row["version"] or "-",
        row["release"] or "-",
    ]
