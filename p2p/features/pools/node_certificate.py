"""The TLS certificate that the nodes of a trusted pool share, if the cluster has its own CA.

The CA's key is on no node, so the cluster cannot issue a certificate for each machine. An admin's ``p2pctl`` issues one
for the pool. It is stored in the pool's record, encrypted like a secret, but it is not one that a job could request.
"""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path
from typing import Any, Protocol

from config.atomic_files import write_private
from coordination.errors import InvalidInput
from coordination.pools.records import MachinePool
from p2p.access.cluster_token import ClusterToken
from p2p.access.secrets import UNREADABLE, Secrets
from p2p.cluster.cluster import Cluster
from p2p.system.tls import POOL_SUBJECT, Tls, TlsError

# In `MachinePool.node`: the PEM text of a key and its certificate in a request, and sealed in a record.
KEY = "certificate"
MAX_CHARS = 32 << 10
_FIELD = f"node.{KEY}"


class JoinLeader(Protocol):
    """The parts of the leader that joining needs. `NodeParts` and `Context` have them."""

    @property
    def cluster(self) -> Cluster: ...
    @property
    def secrets(self) -> Secrets: ...
    @property
    def token(self) -> ClusterToken: ...


async def usable(pool: MachinePool, leader: JoinLeader) -> str | None:
    """The key and the certificate, or None with the token's CA. Raises InvalidInput unless they are accepted."""
    settings, given = leader.cluster.settings, pool.node.get(KEY)
    if settings.tls_ca is None:
        if isinstance(given, str):
            raise InvalidInput(_FIELD, "the cluster has no CA of its own, so its nodes need none; leave it out")
        return None
    remedy = "give the pool one with --inventory FILE, or with --node-option certificate=FILE"
    if given is None:
        raise InvalidInput(_FIELD, f"the cluster has its own CA, so the pool's nodes need a certificate; {remedy}")
    pem = await _in_clear(pool, given, leader)
    if pem is None:
        raise InvalidInput(_FIELD, f"{UNREADABLE}; {remedy}")
    try:
        certificate = await asyncio.to_thread(_try_out, pem, settings.tls_ca, settings.data_dir)
    except TlsError as error:
        raise InvalidInput(_FIELD, f"is not usable ({str(error).partition(': ')[2]}); {remedy}") from None
    except OSError as error:
        raise InvalidInput(_FIELD, f"cannot be checked on {settings.node_id}: {error.strerror}") from None
    if owner := leader.cluster.lock_out.certificates.get(certificate):
        raise InvalidInput(_FIELD, f"is locked out with the removed node {owner}; {remedy}")
    return pem


async def sealed(pool: MachinePool, leader: JoinLeader) -> dict[str, Any]:
    """`MachinePool.node`, with a new certificate encrypted."""
    if not isinstance(pem := pool.node.get(KEY), str):
        return pool.node
    return {**pool.node, KEY: await leader.secrets.seal(_label(pool), pem)}


async def _in_clear(pool: MachinePool, given: object, leader: JoinLeader) -> str | None:
    match given:
        case str() if len(given) <= MAX_CHARS and given.isascii():
            return given
        case {"key": str(key), "value": str(value)} if key.isalnum():
            return await leader.secrets.unseal(_label(pool), {"key": key, "value": value})
    raise InvalidInput(_FIELD, f"must be a key and its certificate in PEM format, of at most {MAX_CHARS >> 10} KiB")


def _label(pool: MachinePool) -> str:
    return f"certificate of the pool {pool.name}"


def _try_out(pem: str, ca: Path, private_folder: Path) -> str:
    """Returns the certificate's id. Python's ssl module loads a key only from a file. Blocks. Raises TlsError."""
    with tempfile.TemporaryDirectory(prefix="pool-certificate-", dir=private_folder) as folder:
        write_private(path := Path(folder, "node.pem"), pem.encode())
        certificate = Tls(path, path, ca).certificate
    if not _common_name(pem).startswith(POOL_SUBJECT):  # by this name, nodes refuse it a rotated cluster token
        raise TlsError(f"certificate: its common name must start with {POOL_SUBJECT!r}, as in 'pool gpus'")
    return certificate


def _common_name(pem: str) -> str:
    from cryptography import x509  # most nodes never need its memory

    try:
        names = x509.load_pem_x509_certificate(pem.encode()).subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    except ValueError as error:
        raise TlsError(f"certificate: {error}") from None
    return str(names[0].value) if names else ""
