"""This node's own address, and a file with the last known addresses of the other members."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from urllib.parse import urlsplit

from config.atomic_files import write_atomically
from config.settings import Settings, is_address, is_loopback
from p2p.system.ids import NodeId

LOOPBACK = "127.0.0.1"
ANY_REMOTE_HOST = "192.0.2.1"


class AddressBook:
    """Lets voters find each other after all nodes restart, since the founder may have no --peers."""

    KEPT = 1_000

    def __init__(self, path: Path) -> None:
        self._path = path
        self.addresses: dict[NodeId, str] = {}
        try:
            known = json.loads(path.read_text(encoding="utf-8"))
            self.addresses = {NodeId(str(n)): str(a) for n, a in known.items() if is_address(str(a))}
        except (OSError, ValueError, AttributeError):
            pass  # first start or a corrupt file; --peers and gossip supply the addresses

    def knows(self, current: dict[NodeId, str]) -> bool:
        return current.items() <= self.addresses.items()

    def note(self, current: dict[NodeId, str]) -> None:
        """Saves `current` first, so that live nodes are dialled first, then absent members up to KEPT. Blocks."""
        absent = [(node, address) for node, address in self.addresses.items() if node not in current]
        known = current | dict(absent[: max(self.KEPT - len(current), 0)])
        self.addresses = known
        write_atomically(self._path, json.dumps(known).encode())


def own_address(settings: Settings, port: int) -> str | None:
    """--advertise, or else the address from which this machine reaches its peers. None if outbound-only."""
    if settings.advertise == "none":
        return None
    if settings.advertise is not None:
        return settings.advertise
    host = settings.host
    if host in ("0.0.0.0", "::"):  # noqa: S104 - a listen address
        host = _outward_address(settings.peers)
    elif host == "localhost":
        host = "127.0.0.1"
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def host_names(settings: Settings, address: str | None) -> set[str]:
    """The names by which this node may be reached. It cannot tell which of its peers it is, so it takes them all."""
    hosts = {urlsplit(f"//{known}").hostname for known in filter(None, (address, *settings.peers))}
    return set(filter(None, {*hosts, socket.gethostname(), settings.host_here, "localhost"}))


def _outward_address(peers: tuple[str, ...]) -> str:
    """The source address of packets to the first peer on another machine, or else that of the default route.

    The peers may include this machine's own name, which Debian and Ubuntu resolve to a loopback address.
    """
    hosts = [urlsplit(f"//{peer}").hostname or "" for peer in peers]
    if hosts and all(map(is_loopback, hosts)):
        return LOOPBACK
    sources = map(_source_address, [*hosts, ANY_REMOTE_HOST])
    return next((source for source in sources if not is_loopback(source)), LOOPBACK)


def _source_address(target: str) -> str:
    """Loopback if there is no route. Nothing is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((target, 9))
            return str(probe.getsockname()[0])
        except OSError:
            return LOOPBACK
