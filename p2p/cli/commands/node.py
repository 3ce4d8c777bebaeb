"""``node``: starts, inspects and stops the local node.

The commands take the node's own flags, and find the node by the flags or the folder that it was started with.
Without either, they find the node that ``p2pctl run`` has started. `p2p.background` starts a node in its own process.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from config.access import SettingsError
from config.settings import Settings, default_node_id, load, log_file, parser
from coordination.http.endpoint import Endpoint
from p2p.cli import local_node
from p2p.cli.call import CommandResult, Invocation, argument, command, flag, option
from p2p.deploy.onhost.processes import lock_holder
from p2p.startup import start_folder, stored_node
from p2p.startup.import_path import isolated_command
from p2p.startup.start_line import FLEET_HINT, FROM_INVENTORY, is_fleet_node
from p2p.system.errors import CliError, Usage
from p2p.system.syscalls import ProcessHandle

app = typer.Typer(help="Start, inspect and stop the local node.")
Flags = Annotated[
    list[str] | None,
    argument("[FLAGS]…", "Node options such as --node-id, --port and --peers; see p2pctl node start --flags."),
]
PASSED_ON = {"ignore_unknown_options": True, "help_option_names": ["--help"]}
STOP_SECONDS = 60.0


class NotHere(CliError):
    """The node does not run on this machine."""


@command(app, "start", remote=False, context_settings=PASSED_ON)
def start(call: Invocation, flags: Flags = None) -> CommandResult:
    """Start a node in the background, and wait until it responds.

    Without flags, this starts a one-node cluster on 127.0.0.1:8770 with its data and logs in the current directory. The
    node is restarted if its process dies. Stop it with `p2pctl node stop`; its jobs keep running, and are adopted when
    the node starts again. If the checkout has this node's data, the node starts there instead.
    """
    if flags == ["--flags"]:
        return CommandResult({"flags": parser().format_help()}, [parser().format_help()])
    done = subprocess.run([*isolated_command("p2p.background"), *(flags or [])], check=False)
    return CommandResult({"code": done.returncode}, code=done.returncode)


@command(app, "stop", remote=False, context_settings=PASSED_ON)
def stop(call: Invocation, flags: Flags = None) -> CommandResult:
    """Stop the local node gracefully, and wait for it to exit. Its jobs keep running."""
    flags = flags or _implied_flags()
    settings = _settings(flags)
    pid = _pid(settings)
    try:
        with ProcessHandle(pid) as process:
            process.send_signal(signal.SIGINT)  # SIGTERM would drain a spot node
            ended = process.wait(STOP_SECONDS)
    except ProcessLookupError:
        ended = True
    except PermissionError:
        raise NotHere(
            f"node {settings.node_id} belongs to another user (process {pid})", "stop it as that user or as root"
        ) from None
    if not ended:
        raise CliError(f"node {settings.node_id} (process {pid}) is still stopping", f"see {log_file(settings, flags)}")
    lines = [f"node {settings.node_id} has stopped"]
    if is_fleet_node(flags):
        down = f"p2pctl fleet down --keep-jobs --limit {settings.node_id}"
        lines.append(f"the fleet's supervisor will start it again; to keep it stopped, run `{down}` {FROM_INVENTORY}")
    return CommandResult({"pid": pid}, lines)


@command(app, "status", remote=False, context_settings=PASSED_ON)
def status(call: Invocation, flags: Flags = None) -> CommandResult:
    """Show the local node's process, URL, data directory and log. Exits with 1 if it is not running or responding."""
    flags = flags or _implied_flags()
    settings = _settings(flags)
    pid, health = _pid(settings), _health(settings)
    data = {
        "node_id": settings.node_id,
        "pid": pid,
        "url": settings.url_here(settings.port),
        "answers": health is not None,
        "data_dir": str(settings.data_dir.resolve()),
        "log": str(log_file(settings, flags).resolve()),
    }
    says = "answers" if health is not None else "does not answer yet"
    lines = [f"node {settings.node_id} runs (process {pid}) and {says} on {data['url']}", f"data {data['data_dir']}"]
    lines.append(f"log {data['log']}")
    lines += ["if it was started with --port or --config, give the same flags here"] * (health is None and not flags)
    return CommandResult(data, lines, code=0 if health is not None else 1)


@command(app, "logs", remote=False, context_settings=PASSED_ON)
def logs(
    call: Invocation,
    flags: Flags = None,
    lines: Annotated[int, option("--lines -n", "N", "Number of lines to print.", min=0)] = 50,
    follow: Annotated[bool, flag("--follow -f", "Keep printing new log lines.")] = False,
) -> CommandResult:
    """Print the log of the local node."""
    flags = flags or _implied_flags()
    path = log_file(_settings(flags), flags).resolve()
    if not path.exists():
        raise NotHere(
            f"there is no log {path}", "a node that was started manually logs to wherever its output was redirected"
        )
    tail = ["tail", "-n", str(lines), *(["-F"] if follow else []), "--", str(path)]
    return CommandResult({"log": str(path)}, code=subprocess.run(tail, check=False).returncode)


def _implied_flags() -> list[str]:
    """The flags of the node that a command without any means. Running nodes come first: the folder's default node, the
    one that ``p2pctl run`` has started, and then one with its own id."""
    if is_fleet_node():
        return []
    has_local = local_node.folder().exists() and not _running(_settings_here(None))
    if has_local and _running(_settings_here(local_node.flags())):
        return local_node.flags()
    default = _settings(None)
    if _running(default):
        return []
    if _running_beside(default):
        return _only_node(default)
    return local_node.flags() if has_local and not _settings_here(None).data_dir.exists() else []


def _only_node(default: Settings) -> list[str]:
    """The flags of the current folder's only node. Empty if the command may mean another: one that the user's settings
    name, or one that has stopped already."""
    nodes = stored_node.all_in(default.data_dir.parent)
    is_named = bool(os.environ.get("P2P_NODE_ID")) or default.node_id != default_node_id()
    is_here = default.data_dir.parent.resolve() == Path("data").resolve()
    if len(nodes) != 1 or is_named or not is_here or default.data_dir.exists():
        return []
    (node,) = nodes
    port = ["--port", str(node.port)] if node.port else []
    return ["--node-id", node.node_id, *port]


def _running_beside(settings: Settings) -> list[str]:
    """The ids of the other nodes that run on this machine with their data in the same ``data`` folder."""
    if settings.data_dir.parts[-2:] != ("data", settings.node_id):
        return []
    others = [node for node in stored_node.all_in(settings.data_dir.parent) if node.data_dir != settings.data_dir]
    return sorted(node.node_id for node in others if lock_holder(node.data_dir / "node.lock"))


def _settings(flags: Sequence[str] | None) -> Settings:
    """The settings of a node with these flags, in the folder where `start` would run it. Raises Usage."""
    with suppress(SettingsError, start_folder.AmbiguousStart):
        return start_folder.choose(flags or [], os.environ).settings
    return _settings_here(flags)


def _settings_here(flags: Sequence[str] | None) -> Settings:
    """The settings of a node with these flags in the current folder. Raises Usage."""
    try:
        return load(list(flags or []))
    except SettingsError as error:
        raise Usage(str(error)) from None


def _running(settings: Settings) -> int | None:
    """The process id of the node that uses this data directory."""
    lock = settings.data_dir / "node.lock"
    try:
        pid = int(lock.read_text(encoding="ascii"))
        os.kill(pid, 0)
        return pid
    except PermissionError:
        return pid
    except (OSError, ValueError):
        return None


def _pid(settings: Settings) -> int:
    """Raises NotHere."""
    if pid := _running(settings):
        return pid
    hint = FLEET_HINT if is_fleet_node() else "start one: p2pctl node start"
    if others := _running_beside(settings):
        hint = f"specify one of the nodes that run here with --node-id: {', '.join(others)}"
    elif _health(settings) is not None:
        hint = f"a node from another directory responds on port {settings.port}: specify it with --data-dir"
    raise NotHere(f"no node runs with its data in {settings.data_dir}", hint)


def _health(settings: Settings) -> int | None:
    """The HTTP status of the node's ``/health``, or None if it does not respond."""
    response = Endpoint(settings.host_here, settings.port).probe("/health", 5)
    return response[0] if response else None
