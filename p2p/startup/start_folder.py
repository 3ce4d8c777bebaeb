"""Chooses the folder in which a node starts, because ssh and cron run a command in the home folder.

Invariant: a start with no data directory, settings, node id or port of its own never founds a cluster in place of a
node whose data is in its checkout. It runs as if after ``cd CHECKOUT``, or stops with the command that starts that
node. It never leaves data of the current folder behind for the checkout's.

A node that is named after its host never founds a cluster beside the data of another host name, with or without peers.
Only its peers can tell whether it would, so such a start has a `founding_objection`, and may still join a cluster.

A running node counts like a stopped one, because it may be about to exit. The new process then waits for its lock. An
installed package has neither data nor a cluster.yaml beside its code, so its nodes stay in the current folder.

Everything here blocks and changes the working directory, so call it before any thread starts.
"""

from __future__ import annotations

import os
import shlex
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from config.access import SettingsError, with_home
from config.settings import ROOT, Settings, default_node_id, load, parser
from p2p.startup import stored_node
from p2p.startup.start_line import GPU_VARIABLES, TOKEN, TOKEN_FILE
from p2p.startup.stored_node import StoredNode

FILE_FLAGS = ("--config", "--jobs-file", "--auth-token-file", "--resources", "--tls-cert", "--tls-key", "--tls-ca")
FOLDER_FLAGS = ("--data-dir", "--log-dir")
CLUSTER_FILE, JOBS_FILE = Path("config/cluster.yaml"), Path("config/jobs.yaml")
LISTED_NODES = 5


class AmbiguousStart(Exception):
    """The start may be meant for another node. The message has the command for each meaning."""


class NodeStart(NamedTuple):
    settings: Settings
    flags: list[str]
    env: Mapping[str, str]
    folder: Path | None = None  # None: the current one
    warning: str | None = None
    founding_objection: str = ""  # the message with which the node stops if it has no cluster to join


def enter(flags: Sequence[str]) -> NodeStart:
    """Like `choose`, and moves this process to the chosen folder."""
    start = choose(flags, os.environ)
    if start.folder is not None:
        os.chdir(start.folder)
        os.environ.update(start.env, PWD=str(start.folder))
    return start


def choose(flags: Sequence[str], env: Mapping[str, str], checkout: Path = ROOT) -> NodeStart:
    """Raises SettingsError or AmbiguousStart."""
    choice = _Choice(list(flags), env, checkout.resolve())
    start = choice.make()
    return start._replace(founding_objection=choice.founding_objection(start))


class _Choice:
    def __init__(self, flags: list[str], env: Mapping[str, str], checkout: Path) -> None:
        self._flags, self._env, self._checkout = flags, env, checkout
        self._given = parser().parse_args(flags)

    def make(self) -> NodeStart:
        if self._given.port == 0:
            return self._here()
        if _real(Path()) == self._checkout:
            here = self._here()
            if here.settings.data_dir == _real(Path("data", here.settings.node_id)):
                self._check_other_names(here.settings.port)
            return here
        there = self._there()
        if there is None:
            return self._here()
        node = stored_node.read(there.settings.data_dir, there.settings.node_id)
        if node is not None and self._is_meant(node, there.settings):
            return self._return_to(node, there)
        if self._own_settings() is None:
            self._check_other_names(there.settings.port)
            if node is None and self._founds_here() and self._is_configured_member(there.settings):
                return there._replace(warning=f"starting in {self._checkout}, whose {CLUSTER_FILE} names the peers")
        elif node is not None and node.others and node.last_start is None:  # which does not say what its file was
            self._check_replaces(node, there.settings.port)
        return self._here()

    def founding_objection(self, start: NodeStart) -> str:
        """Empty unless the node has no cluster yet, and may be a stopped node whose host had another name. The node
        never takes that data by itself, because hosts may share a checkout."""
        settings = start.settings
        is_named = self._given.node_id or self._env.get("P2P_NODE_ID") or settings.node_id != default_node_id()
        if is_named or self._given.data_dir or settings.data_dir.name != settings.node_id:
            return ""
        members = [node for node in stored_node.all_in(settings.data_dir.parent) if node.addresses]
        if any(node.data_dir == settings.data_dir for node in members):
            return ""
        others = [node for node in members if node.port == settings.port and _may_be_renamed(node)]
        if not others:
            return ""
        folder = start.folder or _real(Path())

        def command(*flags: str) -> str:
            return _command(folder, [*start.flags, *flags], _variables(start.env))

        listed = others[:LISTED_NODES]
        names = ", ".join(node.node_id for node in listed) + " and others" * (len(others) > len(listed))
        lines = [
            f"node {settings.node_id} may join a cluster, but does not found one, because "
            f"{settings.data_dir.parent} has the data of another host name: {names}.",
            *(f"If this host was {node.node_id}, run: {command(*_flags_of(node))}" for node in listed),
            "Later starts need that --node-id too, or node_id in the host's settings.",
            f"For a new, empty cluster, run: {command('--data-dir', str(settings.data_dir))}",
        ]
        return "\n".join(lines)

    def _here(self) -> NodeStart:
        return NodeStart(load(self._flags, self._env), self._flags, self._env)

    def _there(self) -> NodeStart | None:
        """This start in the checkout. None if the checkout cannot be meant."""
        flags, env = list(_anchored_flags(self._flags, self._checkout)), dict(self._env)
        if env.get(TOKEN_FILE):
            env[TOKEN_FILE] = _anchored_file(env[TOKEN_FILE])
        try:
            with _inside(self._checkout):
                return NodeStart(load(flags, env), flags, env, self._checkout)
        except OSError:
            return None
        except SettingsError as error:
            nodes = stored_node.all_in(self._checkout / "data")
            has_port = any(self._given.port in (None, node.port) for node in nodes)
            if has_port and self._own_settings() is None and self._founds_here():
                raise SettingsError(f"in the checkout {self._checkout}: {error}") from None
            return None

    def _own_settings(self) -> Path | None:
        """A file outside the checkout that configures this start."""
        for file in [self._given.config] if self._given.config else [CLUSTER_FILE, JOBS_FILE]:
            path = _real(file)
            is_checkouts = path in (_real(self._checkout / CLUSTER_FILE), _real(self._checkout / JOBS_FILE))
            is_named_in_checkout = self._given.config and path.is_relative_to(self._checkout)
            if os.access(path, os.F_OK) and not is_checkouts and not is_named_in_checkout:
                return path
        return None

    def _founds_here(self) -> bool:
        """Whether this start, as typed, would found a cluster in a data directory that the operator did not name."""
        settings = self._here().settings
        return not (self._given.data_dir or settings.peers or stored_node.has_journal(settings.data_dir))

    def _is_configured_member(self, settings: Settings) -> bool:
        """Whether the checkout's settings describe this node, although it has no data yet."""
        if self._given.node_id and stored_node.all_in(self._checkout / "data"):
            return False
        ports = [int(peer.rpartition(":")[2]) for peer in settings.peers]
        return bool(ports) and self._given.port in (None, *ports)

    def _is_meant(self, node: StoredNode, settings: Settings) -> bool:
        """Whether this start, which has `settings` in the checkout, describes the stored node."""
        if self._given.node_id not in (None, node.node_id):
            return False
        earlier = parser().parse_known_args(node.last_start.flags if node.last_start else [])[0]
        if self._given.peers and not (node.others or earlier.peers):
            return False  # it joins a cluster, and the data is that of a trial
        own = self._own_settings()
        if own is not None and (earlier.config is None or _real(self._checkout / earlier.config) != own):
            return False
        if self._given.port is None and "port" in settings.model_fields_set:
            return True  # even if the file's port was edited
        if node.port is None:
            return self._given.port is None or bool(settings.peers)
        is_mapped = settings.advertise is not None and settings.advertise == node.addresses.get(node.node_id)
        return node.port == settings.port or (is_mapped and node.last_start is None)

    def _return_to(self, node: StoredNode, there: NodeStart) -> NodeStart:
        with suppress(SettingsError):  # the flags may be valid only in the checkout
            here = self._here()
            if here.settings.data_dir == node.data_dir:
                if node.last_start is None:
                    return here  # it may always have run in this folder
            elif stored_node.has_journal(here.settings.data_dir):
                return self._stay_beside(node, here, there)
        last, settings = node.last_start, there.settings
        if last and ((last.has_token and not settings.auth_token) or (last.has_tls and not settings.tls_ca)):
            raise AmbiguousStart(
                f"{node.data_dir} has the data of node {node.node_id}, but this start lacks its token or its TLS files."
                f"\n{self._restart_advice(node)}\nFor a separate cluster, add --data-dir with a new folder."
            )
        warning = f"starting in {self._checkout} instead of the current folder, to use the data in {node.data_dir}"
        if last and last.flags and last.flags != there.flags:
            warning += f"; its previous start had other flags: {shlex.join(last.flags)}"
        return there._replace(warning=warning)

    def _stay_beside(self, node: StoredNode, here: NodeStart, there: NodeStart) -> NodeStart:
        """Both folders have data. Stops if this folder's looks like the remains of a start without ``cd``."""
        local = stored_node.read(here.settings.data_dir, here.settings.node_id)
        if local is None:
            return here
        both = f"both {local.data_dir} and {node.data_dir} have the data of a node"
        command = _command(self._checkout, there.flags, {})
        is_stray = (bool(node.others), node.used_ns) > (bool(local.others), local.used_ns)
        if is_stray and here.settings.port == there.settings.port and not self._given.data_dir:
            raise AmbiguousStart(
                f"{both} with port {here.settings.port}.\nTo start the checkout's node, run: {command}\n"
                f"To start the other one, add --data-dir {shlex.quote(str(local.data_dir))}. If that folder is left "
                "from a start without cd, move it away."
            )
        return here._replace(warning=f"{both}, and this start uses the first. For the second, run: {command}")

    def _check_other_names(self, port: int) -> None:
        """Stops a start that has lost its node id: the flag is missing, or the machine has been renamed."""
        if self._given.node_id or self._given.config or self._env.get("P2P_NODE_ID"):
            return
        nodes = stored_node.all_in(self._checkout / "data")
        for node in sorted(nodes, key=lambda node: not node.addresses):  # a start that objected has left empty data
            self._check_replaces(node, port)

    def _check_replaces(self, node: StoredNode, port: int) -> None:
        """Stops a start that would found a cluster on this node's port."""
        if node.port == port and not node.runs_on_another_machine() and self._founds_here():
            flags = [*self._flags, "--data-dir", str(self._here().settings.data_dir)]
            raise AmbiguousStart(
                f"this start would found a new cluster, but {node.data_dir} has the data of node {node.node_id}, "
                f"which used port {port}.\n{self._restart_advice(node)}\n"
                f"For a separate cluster, run: {_command(_real(Path()), flags, _variables(self._env))}"
            )

    def _restart_advice(self, node: StoredNode) -> str:
        last = node.last_start
        flags = list(last.flags if last else _anchored_flags(self._flags, self._checkout))
        if not any(flag.startswith("--node-id") for flag in flags):
            flags += ["--node-id", node.node_id]
        if last is None:
            command = _command(self._checkout, flags, {})
            return f"To start that node, add any other flags that it had, and run: {command}"
        needs = f"set {TOKEN} and " if last.has_token_in_variable else ""
        return f"To start that node, {needs}run: {_command(self._checkout, flags, last.variables)}"


def _may_be_renamed(node: StoredNode) -> bool:
    """Data without a record of its start may be of any host name."""
    if node.last_start is None:
        return True
    return node.last_start.hostname != socket.gethostname() and not node.runs_on_another_machine()


def _flags_of(node: StoredNode) -> list[str]:
    moved = [] if node.data_dir.name == node.node_id else ["--data-dir", str(node.data_dir)]
    return ["--node-id", node.node_id, *moved]


def _variables(env: Mapping[str, str]) -> dict[str, str]:
    return {name: env[name] for name in (TOKEN_FILE, *GPU_VARIABLES) if name in env}


def _command(folder: Path, flags: Sequence[str], variables: Mapping[str, str]) -> str:
    assignments = "".join(f"{name}={shlex.quote(value)} " for name, value in variables.items())
    words = shlex.join([sys.executable, "-m", "p2p", "node", "start", *flags])
    return f"cd {shlex.quote(str(folder))} && {assignments}{words}"


def _anchored_flags(flags: Sequence[str], checkout: Path) -> Iterator[str]:
    """The flags for a start in the checkout. A relative path keeps its meaning if it names a file that exists, or a
    folder in the checkout. Any other was written for the checkout."""
    for previous, word in zip(["", *flags], flags, strict=False):
        flag, _, value = word.partition("=") if word.startswith("--") else (previous, "", word)
        prefix = word.removesuffix(value)
        if value and any(name.startswith(flag) for name in FILE_FLAGS):  # flags can be abbreviated
            value = _anchored_file(value)
        elif value and any(name.startswith(flag) for name in FOLDER_FLAGS):
            folder = _real(Path(value))
            value = str(folder) if folder.is_relative_to(checkout) else value
        yield prefix + value


def _anchored_file(path: str) -> str:
    return str(Path(path).absolute()) if os.access(path, os.F_OK) else path


def _real(path: Path) -> Path:
    try:
        return Path(os.path.realpath(with_home(path)))
    except (OSError, ValueError):  # `load` reports a deleted working directory or an invalid path
        return path


@contextmanager
def _inside(folder: Path) -> Iterator[None]:
    """Unlike `contextlib.chdir`, this also works in a directory that has been deleted."""
    before = os.open(".", os.O_PATH)
    try:
        os.chdir(folder)
        yield
    finally:
        os.fchdir(before)
        os.close(before)
