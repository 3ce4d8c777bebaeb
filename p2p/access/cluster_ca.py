"""The CA by which users and untrusted nodes verify a node: the cluster's own, or else that of its token."""

from __future__ import annotations

from config.settings import Settings
from coordination.http import authority
from p2p.access.cluster_token import ClusterToken


def cluster_ca(settings: Settings, token: ClusterToken) -> dict[str, str]:
    """Its certificates by fingerprint. Empty if there is neither a token nor a CA. Blocks. Raises OSError."""
    if settings.tls_ca is not None:
        return authority.certificates(settings.tls_ca.read_bytes())
    if token.current is None:
        return {}
    from coordination.http import token_authority  # a node without a token does not need the memory of `cryptography`

    return authority.certificates(token_authority.of(token.current).pem.encode())
