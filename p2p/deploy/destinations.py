"""The ssh destinations of ``p2pctl fleet up HOST…``, such as ``box-1``, ``ann@box-1:2222`` and ``ssh://[::1]:2222``."""

from __future__ import annotations

import re
from dataclasses import dataclass
from urllib.parse import unquote

from p2p.deploy.inventory import is_host, split_port
from p2p.system.errors import Usage

NAME_CHARS = 56  # leaves room for a port in a node id


@dataclass(frozen=True, slots=True, kw_only=True)
class Destination:
    """`address` may be an alias. The ssh configuration supplies a `user` and a `port` that are None."""

    address: str
    user: str | None = None
    port: int | None = None

    @property
    def name(self) -> str:
        """The host's name in the inventory, which is also its node id. It does not depend on the other hosts."""
        name = re.sub(r"[^A-Za-z0-9._-]+", "-", self.address).lstrip("._-")[:NAME_CHARS] or "host"
        return name if self.port in (None, 22) else f"{name}-{self.port}"


def parse(text: str) -> Destination:
    """Raises Usage."""
    is_url = text.startswith("ssh://")
    user, at, rest = (text.removeprefix("ssh://").removesuffix("/") if is_url else text).rpartition("@")
    address, port = split_port(rest)
    if not is_host(address) or (at and not user) or not (port is None or 0 < port < 65_536):
        hint = "separate hosts with spaces" if "," in text else "write HOST, USER@HOST or USER@HOST:PORT"
        raise Usage(f"{text!r} is not an ssh destination", hint)
    if ":" in user:
        raise Usage(f"the destination for {address} has a password", "fleet logs in only with keys; see ssh-copy-id")
    return Destination(address=address, user=(unquote(user) if is_url else user) or None, port=port)
