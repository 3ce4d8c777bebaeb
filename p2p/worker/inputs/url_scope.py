"""Decides whether a URL means the same on every node, so that the nodes may share its content. Pure."""

from __future__ import annotations

import ipaddress
import json
import re
import socket
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import urlsplit

from p2p.filestore.remote_fetch import is_remote
from p2p.transfer.content import digest_of

_LOCAL_NAMES = ("localhost", "localdomain", "ip6-localhost", "docker.internal", "containers.internal")
_METADATA_NAMES = ("metadata", "metadata.google.internal", "instance-data")  # they describe the machine that asks
_METADATA_ADDRESSES = ("fd00:ec2::254", "fd20:ce::254", "100.100.100.200", "168.63.129.16")  # that are not link-local
_S3 = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "FSSPEC_S3_ENDPOINT_URL")
_GCS = ("STORAGE_EMULATOR_HOST",)
_AZURE = ("AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_CONNECTION_STRING")
# The variables that choose a driver's server. HF_ENDPOINT is not one, since it names a mirror of the same content.
_SERVERS = {"s3": _S3, "gs": _GCS, "gcs": _GCS, "az": _AZURE, "abfs": _AZURE}
SERVER_VARIABLES = re.compile("|".join([*_S3, *_GCS, "HF_ENDPOINT", "(?i:(https?|all)_proxy)"]))


def key_of(url: str, env: Mapping[str, str], scope: str = "") -> str:
    """The URL's key in the cache of trees. Nodes whose drivers use different servers get different keys. `scope` is
    that of a `url_access.UrlAccess`."""
    return digest_of(json.dumps(["url", url, _servers(url, env), *filter(None, [scope])]).encode()).hex()


def is_same_everywhere(url: str, env: Mapping[str, str]) -> bool:
    """False for files, for servers on the node itself, and for protocols that are not known."""
    if not is_remote(url):
        return False
    servers = [url] if urlsplit(url).scheme in ("http", "https") else _servers(url, env)
    return not any(map(is_own, servers))


def _servers(url: str, env: Mapping[str, str]) -> list[str]:
    return [env[name] for name in _SERVERS.get(urlsplit(url).scheme, ()) if env.get(name)]


def is_own(server: str) -> bool:
    """Whether a URL or a host means the machine that asks."""
    try:
        host = (urlsplit(server if "://" in server else f"//{server}").hostname or "").rstrip(".")
    except ValueError:
        return True
    with suppress(OSError, ValueError):
        host = socket.inet_ntoa(socket.inet_aton(host))  # 127.1 is an address too
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host in _METADATA_NAMES or any(f".{host}".endswith(f".{name}") for name in _LOCAL_NAMES)
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_link_local or address.is_unspecified or str(address) in _METADATA_ADDRESSES
