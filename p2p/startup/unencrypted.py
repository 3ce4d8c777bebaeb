"""Warns when a node accepts connections from other machines without TLS."""

from __future__ import annotations

from config.settings import Settings, is_loopback


def unencrypted_warning(settings: Settings) -> str | None:
    if settings.tls_ca is not None or is_loopback(settings.host):
        return None
    return (
        f"this node listens on {settings.host} without TLS, so tokens and the data of jobs cross the network "
        "unencrypted; see docs/how-to/tls.md"
    )
