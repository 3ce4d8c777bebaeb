"""The shell commands that alerts suggest for repairing another node. Commands for another machine use ssh.

Workers announce how they were started along with their resources. That is cached here, because gossip drops it when the
node dies.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from p2p.cluster.membership.member import Member, State
from p2p.startup.start_line import FLEET_UP


class _Known(NamedTuple):
    """A node's process. `caps_hash` is the hash of the resources that this was read from."""

    caps_hash: Any
    pid: int
    start: str


class RepairLines:
    """`address` is this node's own."""

    def __init__(
        self, address: Callable[[], str | None], capabilities_of: Callable[[str], Mapping[str, Any] | None]
    ) -> None:
        self._address, self._capabilities_of = address, capabilities_of
        self._known: dict[str, _Known] = {}
        self._hosts: dict[str, str] = {}

    def note(self, members: Iterable[Member]) -> None:
        """Caches the announcements of live nodes, and of dead ones that are not cached yet."""
        members = list(members)
        names = {str(member.node) for member in members}
        self._known = {node: known for node, known in self._known.items() if node in names}
        self._hosts = {str(m.node): m.address.rpartition(":")[0] for m in members if m.address is not None}
        for member in members:
            caps_hash, node = member.meta.get("caps"), str(member.node)
            known = self._known.get(node)
            if caps_hash is None or (
                known is not None and (member.state is not State.ALIVE or known.caps_hash == caps_hash)
            ):
                continue
            found = self._capabilities_of(node)
            if found is not None:
                pid, start = found.get("pid"), found.get("start")
                self._known[node] = _Known(
                    caps_hash, pid if type(pid) is int else 0, start if isinstance(start, str) else ""
                )

    def start(self, node: str) -> str:
        """The command that starts the node, or "" if it is unknown."""
        known = self._known.get(node)
        if known is not None and known.start == FLEET_UP:
            return f"{FLEET_UP} --limit {shlex.quote(node)}"
        return self.on_machine(node, known.start) if known is not None and known.start else ""

    def restart(self, node: str) -> str:
        """The command that restarts the node while its jobs continue, or "" if it is unknown."""
        known = self._known.get(node)
        if known is not None and known.start == FLEET_UP:
            return f"p2pctl fleet restart --limit {shlex.quote(node)}"
        folder, _, start = known.start.partition(" && ") if known is not None else ("", "", "")
        stop = start.replace(" node start", " node stop", 1)
        return self.on_machine(node, f"{folder} && {stop} && {start}") if start else ""

    def wake(self, node: str) -> str:
        """The command that resumes the node's stopped process, or "" if the pid is unknown."""
        known = self._known.get(node)
        return self.on_machine(node, f"kill -CONT {known.pid}") if known is not None and known.pid > 1 else ""

    def on_machine(self, node: str, command: str) -> str:
        """Wraps the command in ssh unless the node is on this machine."""
        host, own = self._hosts.get(node), (self._address() or "").rpartition(":")[0]
        return command if host is None or host == own else f"ssh {shlex.quote(host.strip('[]'))} {shlex.quote(command)}"
