"""A host's OpenSSH configuration: keys to offer, known_hosts files and jump hosts.

This adds the parts of ssh_config(5) that asyncssh lacks. It skips a missing or invalid ``IdentityFile``, reads the
global known_hosts files, and offers configured keys before the agent's other keys, because servers limit attempts
(``MaxAuthTries``).
"""

from __future__ import annotations

import asyncio
import os
import warnings
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from cryptography.utils import CryptographyDeprecationWarning

with warnings.catch_warnings():
    # Importing asyncssh triggers deprecation warnings about old key types in newer versions of cryptography.
    warnings.simplefilter("ignore", CryptographyDeprecationWarning)
    import asyncssh as asyncssh

USUAL_KEYS = ("id_rsa", "id_ecdsa", "id_ecdsa_sk", "id_ed25519", "id_ed25519_sk")  # in ssh's order
USERS_KNOWN = ("~/.ssh/known_hosts", "~/.ssh/known_hosts2")
MACHINES_KNOWN = ("/etc/ssh/ssh_known_hosts", "/etc/ssh/ssh_known_hosts2")


class SshTarget:
    """An SSH destination. `address` may be an alias, and `port` and `user` override the configuration.

    Reads files. Raises asyncssh.ConfigParseError or OSError.
    """

    def __init__(self, address: str, config: Path | None, *, port: int | None = None, user: str | None = None) -> None:
        self.address, self.port, self.user = address, port, user
        self.config = [str(config)] if config is not None else None
        options = asyncssh.SSHClientConnectionOptions(
            host=address,
            config=self.config,
            port=() if port is None else port,
            username=() if user is None else user,
            client_keys=None,
            known_hosts=None,
        )
        self._settings = options.config
        self.host_name, self.login = str(options.host), str(options.username)
        route = self._settings.get("ProxyJump") or self._settings.get("ProxyCommand")
        self.server = (self.host_name, int(options.port or 22), str(route))  # equal for two names of one server
        self.known_as = (str(options.host_key_alias or options.host), int(options.port or 22))  # in known_hosts

    @property
    def options(self) -> dict[str, Any]:
        """Arguments for `asyncssh.connect`, without keys and known hosts."""
        options: dict[str, Any] = {"config": self.config}
        if self.port is not None:
            options["port"] = self.port
        if self.user is not None:
            options["username"] = self.user
        return options

    def jump_hosts(self, config: Path | None, seen: tuple[str, ...] = ()) -> Iterator[SshTarget]:
        """The ProxyJump hosts, nearest first. As in ssh, only the first of a list may have jump hosts of its own."""
        jumps = str(self._settings.get("ProxyJump") or "none")
        for place, jump in enumerate(jumps.split(",") if jumps.lower() != "none" and jumps not in seen else ()):
            user, _, address = jump.strip().removeprefix("ssh://").rpartition("@")
            host, _, port = address.rpartition(":") if address.rpartition(":")[2].isdecimal() else (address, "", "")
            target = SshTarget(host.strip("[]"), config, port=int(port) if port else None, user=user or None)
            if place == 0:
                yield from target.jump_hosts(config, (*seen, jumps))
            yield target

    def known_hosts_files(self) -> list[Path]:
        users = self._files("UserKnownHostsFile", USERS_KNOWN)
        return [*users, *self._files("GlobalKnownHostsFile", MACHINES_KNOWN)]

    def _files(self, option: str, default: Sequence[str]) -> list[Path]:
        names: Any = self._settings.get(option)
        return [Path(name).expanduser() for name in (default if names is None else names)]

    @asynccontextmanager
    async def keys(self) -> AsyncIterator[list[asyncssh.SSHKeyPair]]:
        """The keys to offer, in ssh's order. They are valid inside the context."""
        own, named = await asyncio.to_thread(self._identities)
        agent = await self._agent()
        try:
            held = {key.public_data: key for key in await agent.get_keys()} if agent is not None else {}
            others = (
                [] if self._settings.get("IdentitiesOnly") else [key for data, key in held.items() if data not in named]
            )
            first = [held[data] for data in named if data in held]
            yield [*first, *others, *(key for key in own if key.public_data not in held)]
        finally:
            if agent is not None:
                agent.close()
                await agent.wait_closed()

    def _identities(self) -> tuple[list[asyncssh.SSHKeyPair], list[bytes]]:
        """The private keys that can be loaded, and the public keys of all configured identities."""
        files = self._files("IdentityFile", [f"~/.ssh/{name}" for name in USUAL_KEYS])
        own = [key for file in files for key in _loaded(file)]
        public = [key.public_data for key in own] + [data for file in files if (data := _public(file)) is not None]
        return own, list(dict.fromkeys(public))

    def _agent_path(self) -> str | None:
        path = str(self._settings.get("IdentityAgent") or "SSH_AUTH_SOCK")
        if path == "SSH_AUTH_SOCK" or path.startswith("$"):
            path = os.environ.get(path.removeprefix("$"), "")
        return str(Path(path).expanduser()) if path and path.lower() != "none" else None

    async def _agent(self) -> asyncssh.SSHAgentClient | None:
        path = self._agent_path()
        try:
            return await asyncssh.connect_agent(path) if path is not None else None
        except (OSError, asyncssh.Error):
            return None  # as if there were no agent


def _loaded(file: Path) -> list[asyncssh.SSHKeyPair]:
    """The keys in a file; empty if it is missing, invalid or encrypted."""
    try:
        return list(asyncssh.load_keypairs(str(file), skip_public=True, ignore_encrypted=True))
    except (OSError, ValueError, asyncssh.KeyImportError):
        return []


def _public(file: Path) -> bytes | None:
    """Reads the public key from ``FILE.pub`` or the file itself. The private key may be only in the agent."""
    for name in (f"{file}.pub", str(file)):
        try:
            return asyncssh.read_public_key(name).public_data
        except (OSError, ValueError, asyncssh.KeyImportError):
            continue
    return None
