"""Gives a node its TLS contexts (`p2p.access.node_tls`), and keeps its copy of the cluster's CA current."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from config.atomic_files import write_private
from p2p.access import untrusted
from p2p.access.cluster_ca import cluster_ca
from p2p.cluster.address_book import host_names, own_address
from p2p.cluster.refused_nodes import NO_CERTIFICATE, STRANGER
from p2p.node.parts import NodeParts, StartError, log
from p2p.system.tls import Tls, TlsError

CA_FILE = "ca.pem"  # in the data directory, for curl and Prometheus


async def load(node: NodeParts) -> None:
    """Raises StartError."""
    await asyncio.to_thread(_load, node)


def _load(node: NodeParts) -> None:
    settings = node.settings
    if settings.tls_ca is not None:
        try:
            node.tls = Tls(settings.tls_cert, settings.tls_key, settings.tls_ca)
        except TlsError as error:
            raise StartError(str(error)) from None
        node.server_tls, node.client_tls = node.tls.server if settings.serves_tls else None, node.tls.client
    if settings.auth_token is not None and not settings.untrusted:
        from p2p.access.node_tls import NodeTls  # a node without a token does not need the memory of `cryptography`

        names = {*host_names(settings, own_address(settings, node.port)), "127.0.0.1", "::1"}
        contexts = NodeTls(node.token, settings.node_id, names, node.tls)
        why = NO_CERTIFICATE if node.tls else STRANGER
        contexts.on_stranger = lambda name: node.cluster.refused.note(name, why)
        node.server_tls, node.client_tls = contexts.server, contexts.client


async def keep_ca_file(node: NodeParts) -> None:
    """The token's CA changes with each rotation. A trusted node then writes it for its users. An untrusted node gets it
    from the leader, and stops trusting the holders of the old token."""
    if node.settings.untrusted:
        # Only new records count. Stored ones would undo an operator's repair of the file.
        node.access.subscribe(lambda: _write_soon(node, _follow_leader))
    else:
        await write_ca(node)
        node.token.on_change.append(lambda: _write_soon(node, _write_for_users))


async def write_ca(node: NodeParts) -> None:
    await _write(node, _write_for_users)


def _write_soon(node: NodeParts, write: Callable[[NodeParts], None]) -> None:
    node.files.spawn(_write(node, write), "write-ca")


async def _write(node: NodeParts, write: Callable[[NodeParts], None]) -> None:
    async with node.token.saving:  # so that an older CA is never written last
        try:
            await asyncio.to_thread(write, node)
        except (OSError, TlsError) as error:
            log.warning("cannot update the file of the cluster's CA: %s", error)


def _write_for_users(node: NodeParts) -> None:
    if node.settings.serves_tls:
        _replace(node.settings.data_dir / CA_FILE, "".join(cluster_ca(node.settings, node.token).values()))


def _follow_leader(node: NodeParts) -> None:
    if (current := node.access.get(*untrusted.CURRENT_CA)) and node.settings.tls_ca and node.tls:
        _replace(node.settings.tls_ca, current["pem"])
        node.tls.refresh()


def _replace(path: Path, pem: str) -> None:
    with suppress(FileNotFoundError):
        if path.read_bytes() == pem.encode():
            return
    write_private(path, pem.encode())
