"""The command line of ``p2pctl fleet``: flags, help, the display of progress, and output. `orders` does the work.

The docstrings of the commands are their help texts.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import sys
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

import typer

from p2p.cli.call import Answer, Call, order
from p2p.cli.client import Usage
from p2p.cli.output import cluster as show
from p2p.cli.output import removal, terminal
from p2p.cli.output.terminal import Table
from p2p.deploy import orders, package
from p2p.deploy.host_pool import DEFAULT_PARALLEL
from p2p.deploy.inventory import DEFAULT_FILE, Inventory, load
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.orders import Fleet
from p2p.deploy.tunnel import Tunnel

app = typer.Typer(help="Installs, starts, upgrades and stops nodes on many hosts, by ssh.")

InventoryFile = Annotated[Path, typer.Option("--inventory", metavar="FILE", help="Who the hosts are.")]
Limit = Annotated[str | None, typer.Option("--limit", metavar="HOST,HOST", help="Only these hosts.")]
Skip = Annotated[str | None, typer.Option("--skip", metavar="HOST,HOST", help="All but these hosts.")]
Parallel = Annotated[int, typer.Option("--parallel", metavar="N", min=1, max=256, help="So many hosts at a time.")]
AcceptNew = Annotated[
    bool,
    typer.Option("--accept-new-host-keys", help="Trusts hosts that known_hosts does not know, and notes their keys."),
]
Wait = Annotated[
    float, typer.Option("--wait", metavar="SECONDS", min=1, max=3_600, help="Gives a node this long to become ready.")
]
PackageName = Annotated[
    str | None,
    typer.Option("--package", metavar="WHAT", help="Wheel or checkout to install (default: the running p2pctl)."),
]
Wheelhouse = Annotated[
    Path | None,
    typer.Option("--wheelhouse", metavar="DIR", help="Wheels for hosts without internet; pip asks no index then."),
]
AcceptPause = Annotated[
    bool, typer.Option("--accept-pause", help="With one voter or two: writes wait while one of them restarts.")
]
Drain = Annotated[bool, typer.Option("--drain", help="Waits until the jobs there have ended; no new ones start.")]
DrainSeconds = Annotated[
    float, typer.Option("--drain-seconds", metavar="SECONDS", min=1, help="For no longer than this.")
]
KillJobs = Annotated[bool, typer.Option("--kill-jobs", help="Ends the jobs: SIGTERM, their grace, SIGKILL.")]


@app.callback()
def fleet() -> None:
    """Installs, starts, upgrades and stops nodes on many hosts, by ssh.

    The hosts are in config/hosts.yaml (config/hosts.example.yaml explains every key); docs/how-to/fleet.md goes from
    five rented boxes to a cluster. Nothing is changed unless all chosen hosts can be reached.
    """


@order(app, "up", remote=False)
def up(
    call: Call,
    inventory: InventoryFile = DEFAULT_FILE,
    limit: Limit = None,
    skip: Skip = None,
    parallel: Parallel = DEFAULT_PARALLEL,
    package_: PackageName = None,
    wheelhouse: Wheelhouse = None,
    wait: Wait = 120.0,
    accept_new: AcceptNew = False,
) -> Answer:
    """Makes a cluster of the hosts: installs, writes settings and token, starts. Again: changes what differs, no more.

    A node that runs is not restarted; what would need it is said.
    """
    hosts = load(inventory)
    what = package.find(package_)
    result = _carry_out(
        call, hosts, (limit, skip), parallel, wait, accept_new, lambda f: orders.up(f, what, wheelhouse)
    )
    lines = [f"{name}: {', '.join(did)}" for name, did in sorted(result["hosts"].items()) if did]
    if not result["changed"] and not result["notes"]:
        lines.append("nothing to do: every host is as it should be")
    lines += result["notes"]
    return Answer(result, [*lines, _table(result), *show.fault_tolerance(result), *_next_steps(hosts)])


@order(app, "status", remote=False)
def status(
    call: Call,
    inventory: InventoryFile = DEFAULT_FILE,
    limit: Limit = None,
    skip: Skip = None,
    parallel: Parallel = DEFAULT_PARALLEL,
    accept_new: AcceptNew = False,
) -> Answer:
    """Shows the hosts and their nodes, those that cannot be reached too. Ends with 1 unless every node is ready."""
    result = _carry_out(call, load(inventory), (limit, skip), parallel, 120.0, accept_new, orders.status)
    well = all(row.get("ready") for row in result["nodes"])
    failed = [row for row in result["nodes"] if row["ssh"] != "ok"]
    reasons = [*(row["ssh"] for row in failed), *dict.fromkeys(f"  {row['hint']}" for row in failed if row["hint"])]
    leads = f"{result['leader']} leads" if result["leader"] else "no leader that all agree on"
    return Answer(result, [_table(result), *reasons, leads, *show.fault_tolerance(result)], 0 if well else 1)


@order(app, "restart", remote=False)
def restart(
    call: Call,
    inventory: InventoryFile = DEFAULT_FILE,
    limit: Limit = None,
    skip: Skip = None,
    parallel: Parallel = DEFAULT_PARALLEL,
    wait: Wait = 120.0,
    accept_pause: AcceptPause = False,
    accept_new: AcceptNew = False,
) -> Answer:
    """Restarts one node after the other, the leader last, with the settings of the inventory. Jobs run on.

    Stops at the first node that does not come back, and never takes a majority of the voters away.
    """

    def run(fleet: Fleet) -> Coroutine[Any, Any, JsonObject]:
        return orders.restart(fleet, accept_pause=accept_pause)

    result = _carry_out(call, load(inventory), (limit, skip), parallel, wait, accept_new, run)
    return Answer(result, [f"restarted: {', '.join(result['done'])}", _table(result)])


@order(app, "upgrade", remote=False)
def upgrade(
    call: Call,
    inventory: InventoryFile = DEFAULT_FILE,
    limit: Limit = None,
    skip: Skip = None,
    parallel: Parallel = DEFAULT_PARALLEL,
    package_: PackageName = None,
    wheelhouse: Wheelhouse = None,
    wait: Wait = 120.0,
    accept_pause: AcceptPause = False,
    accept_new: AcceptNew = False,
) -> Answer:
    """Installs another release everywhere, then restarts one node after the other, the leader last. Jobs run on.

    A node that does not come back gets the release back that it had, and the order ends there.
    """
    what = package.find(package_)

    def run(fleet: Fleet) -> Coroutine[Any, Any, JsonObject]:
        return orders.upgrade(fleet, what, wheelhouse, accept_pause=accept_pause)

    result = _carry_out(call, load(inventory), (limit, skip), parallel, wait, accept_new, run)
    done = (
        f"upgraded to {result['release']}: {', '.join(result['done'])}"
        if result["done"]
        else f"all have {result['release']}"
    )
    return Answer(result, [done, _table(result)])


@order(app, "down", remote=False)
def down(
    call: Call,
    inventory: InventoryFile = DEFAULT_FILE,
    limit: Limit = None,
    skip: Skip = None,
    parallel: Parallel = DEFAULT_PARALLEL,
    drain: Drain = False,
    drain_seconds: DrainSeconds = 86_400.0,
    kill_jobs: KillJobs = False,
    keep_jobs: Annotated[
        bool,
        typer.Option("--keep-jobs", help="Leaves the jobs running without their nodes, for `up` to take up again."),
    ] = False,
    accept_pause: Annotated[
        bool, typer.Option("--accept-pause", help="Also if too few voters are left to write anything.")
    ] = False,
    accept_new: AcceptNew = False,
) -> Answer:
    """Stops the nodes, and that they start at boot. Data, queue and releases stay; `up` goes on from there."""
    if keep_jobs and (drain or kill_jobs):
        raise Usage(f"--keep-jobs and {'--drain' if drain else '--kill-jobs'} exclude each other", "give one of them")

    def run(fleet: Fleet) -> Coroutine[Any, Any, JsonObject]:
        return orders.down(
            fleet,
            drain=drain,
            kill_jobs=kill_jobs,
            keep_jobs=keep_jobs,
            accept_pause=accept_pause,
            drain_seconds=drain_seconds,
        )

    result = _carry_out(call, load(inventory), (limit, skip), parallel, 120.0, accept_new, run)
    left = result["jobs_running"]
    jobs = [f"{left} jobs run on without their nodes: p2pctl fleet up takes them up again"] if left else []
    return Answer(result, [f"stopped: {', '.join(result['stopped']) or 'none was running'}", *jobs])


@order(app, "remove", remote=False)
def remove(
    call: Call,
    hosts: Annotated[str, typer.Argument(metavar="HOST,HOST", help="Who leaves.")],
    inventory: InventoryFile = DEFAULT_FILE,
    parallel: Parallel = DEFAULT_PARALLEL,
    drain: Drain = False,
    drain_seconds: DrainSeconds = 86_400.0,
    kill_jobs: KillJobs = False,
    force: Annotated[
        bool, typer.Option("--force", help="Stop the nodes even if the hand-over fails or times out. May lose data.")
    ] = False,
    accept_new: AcceptNew = False,
) -> Answer:
    """Remove hosts from the cluster permanently, including hosts that are already gone.

    A running node first hands over its vote and its files. If it is not safe to stop within --drain-seconds, or cannot
    become so, nothing is stopped. For a host that is gone, the output names what was lost. Delete the hosts' lines in
    the inventory afterwards.
    """
    known = load(inventory)
    leaving = frozenset(host.name for host in known.chosen(hosts))

    def run(fleet: Fleet) -> Coroutine[Any, Any, JsonObject]:
        return orders.remove(fleet, leaving, drain=drain, kill_jobs=kill_jobs, drain_seconds=drain_seconds, force=force)

    result = _carry_out(call, known, (None, None), parallel, 120.0, accept_new, run)
    where = ", ".join(f"{name} (line {known.lines[name]})" for name in result["removed"])
    voters = f"voters: {', '.join(result['voters'])}"
    out = f"out of the cluster: {', '.join(result['removed'])}"
    warnings = [f"warning: stopped by --force: {line}" for line in result["unsafe"]]
    # Nodes that were stopped by force may have had the only copy of a file, which is not known yet.
    losses = removal.loss_lines(None if result["unsafe"] and not result["lost"] else result["lost"])
    return Answer(result, [out, *warnings, *losses, f"now take out of {known.path}: {where}", voters])


@order(app, "run", remote=False, context_settings={"ignore_unknown_options": True})
def run(
    call: Call,
    command: Annotated[list[str], typer.Argument(metavar="CMD…", help="Behind --; for the shell if it is one word.")],
    inventory: InventoryFile = DEFAULT_FILE,
    limit: Limit = None,
    skip: Skip = None,
    parallel: Parallel = DEFAULT_PARALLEL,
    seconds: Annotated[float, typer.Option("--seconds", min=1, help="For no longer than this.")] = 600.0,
    accept_new: AcceptNew = False,
) -> Answer:
    """Runs a command on every host, its output with the host's name before each line. Ends with 1 if any failed."""
    shell_command = command[0] if len(command) == 1 else shlex.join(command)
    lines: list[tuple[str, str]] = []
    hosts = load(inventory)
    width = max(len(host.name) for host in hosts.chosen(limit, skip))

    def on_line(name: str, text: str) -> None:
        if call.as_json:
            lines.append((name, text))
        else:
            terminal.out(f"{name.ljust(width)}  {terminal.plain(text)}")

    def each(fleet: Fleet) -> Coroutine[Any, Any, JsonObject]:
        return orders.run(fleet, shell_command, seconds, on_line)

    result = _carry_out(call, hosts, (limit, skip), parallel, 120.0, accept_new, each, quiet=True)
    if call.as_json:
        result["output"] = [{"host": name, "line": text} for name, text in lines]
    bad = [f"{name.ljust(width)}  exit code {code}" for name, code in sorted(result["exit_codes"].items()) if code]
    return Answer(result, [*bad, *result["failed"].values()], 1 if bad or result["failed"] else 0)


@order(app, "logs", remote=False)
def logs(
    call: Call,
    inventory: InventoryFile = DEFAULT_FILE,
    limit: Limit = None,
    skip: Skip = None,
    parallel: Parallel = DEFAULT_PARALLEL,
    lines: Annotated[int, typer.Option("--lines", "-n", min=1, max=5_000, help="The last so many.")] = 20,
    accept_new: AcceptNew = False,
) -> Answer:
    """Shows the end of each node's log: systemd's journal, or logs/p2p.log."""
    result = _carry_out(
        call, load(inventory), (limit, skip), parallel, 120.0, accept_new, lambda f: orders.log(f, lines)
    )
    shown = [
        f"{name}  {terminal.plain(line)}" for name, text in sorted(result["logs"].items()) for line in text.splitlines()
    ]
    return Answer(result, [*shown, *result["failed"].values()], 1 if result["failed"] else 0)


@order(app, "tunnel", remote=False)
def tunnel(
    call: Call,
    inventory: InventoryFile = DEFAULT_FILE,
    limit: Limit = None,
    skip: Skip = None,
    parallel: Parallel = DEFAULT_PARALLEL,
    port: Annotated[int, typer.Option("--port", min=0, max=65_535, help="On this machine; 0: any free one.")] = 8770,
    accept_new: AcceptNew = False,
) -> Answer | None:
    """Forwards a port on 127.0.0.1 to a node, for curl, p2pctl and the dashboard, until Ctrl-C.

    If the host or its node fails, the tunnel moves to another of the chosen hosts and keeps the local port.
    """
    hosts = load(inventory)
    _carry_out(call, hosts, (limit, skip), parallel, 120.0, accept_new, lambda f: Tunnel(f).run(port), quiet=True)
    return None


# -- running an order, and its output --------------------------------------------------------------------------------


def _carry_out(
    call: Call,
    inventory: Inventory,
    which: tuple[str | None, str | None],
    parallel: int,
    wait: float,
    accept_new: bool,
    run: Callable[[Fleet], Coroutine[Any, Any, Any]],
    *,
    quiet: bool = False,
) -> Any:
    chosen = inventory.chosen(*which)
    progress = _Progress([host.name for host in chosen], silent=call.as_json, quiet=quiet)
    fleet = Fleet(
        inventory=inventory,
        chosen=chosen,
        say=progress.say,
        parallel=parallel,
        wait_seconds=wait,
        accept_new=accept_new,
    )
    with progress.shown():
        return asyncio.run(run(fleet))


class _Progress:
    """Shows on stderr what happens on the hosts; stdout is for the result. A terminal has one line for each host, with
    what is done there and for how long. These lines disappear if all goes well. Elsewhere each event is a line."""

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
        if self._silent or self._quiet or not terminal.is_terminal(sys.stderr) or os.environ.get("TERM") == "dumb":
            yield
            return
        from rich.live import Live

        with Live(get_renderable=self._lines, console=terminal.console(sys.stderr), transient=True) as self._live:
            try:
                yield
            except BaseException:
                self._live.transient = False  # how far each had come is part of what went wrong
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
        ready
        + (", restart needed" if row["restart_needed"] else "")
        + (f", still speaks {row['speaks']}" if row["other_scheme"] else ""),
        "-" if row["lag"] is None else str(row["lag"]),
        str(row["jobs"]),
        row["version"] or "-",
        row["release"] or "-",
    ]


def _next_steps(inventory: Inventory) -> list[str]:
    """Commands to paste that show how to reach the new cluster."""
    first = inventory.hosts[0]
    port = first.p2p_port
    where = shlex.quote(f"{first.user}@{first.address}" if first.user else first.address)
    path, token = shlex.quote(str(inventory.path)), shlex.quote(str(inventory.token_file))
    option = f" -p {first.port}" if first.port else ""
    settings = inventory.checked(first)
    url, ca_variable, ca_option = f"{settings.scheme}://127.0.0.1:{port}", "", ""
    if settings.tls_ca is not None:
        ours = inventory.tls  # else fleet did not make the certificates, and only the user knows where their CA is
        ca = "config/ca.pem" if ours else settings.tls_ca
        ca_variable = f"P2P_TLS_CA={shlex.quote(str(inventory.tls_dir / 'ca.pem') if ours else 'CA.pem')} "
        ca_option = f" --cacert {shlex.quote(str(Path(first.dir.removeprefix('~/')) / ca))}"
    return [
        f"the token is in {inventory.token_file}; from here:",
        f"  p2pctl fleet tunnel --inventory {path} --port {port}      # then {url}/dashboard",
        f"  {ca_variable}p2pctl --url {url} --token-file {token} status",
        f"  ssh{option} {where} curl -s{ca_option} {url}/status      # reads are open on the host itself",
    ]
