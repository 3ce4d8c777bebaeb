"""A node with a token and TLS, whose files are laid out as on a host of ``p2pctl fleet``."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

from tests.support.certificates import Authority
from tests.support.nodes import NodeProcess

TOKEN = "the-token-of-the-whole-test-cluster"


def secured_node(folder: Path, **settings: Any) -> NodeProcess:
    """The node is not started yet."""
    authority, token_file = Authority(folder / "config"), folder / "config/token"
    cert, key = authority.issue("n1")
    token_file.touch(mode=0o600)
    token_file.write_text(TOKEN)
    files = {"auth_token_file": token_file, "tls_ca": authority.ca, "tls_cert": cert, "tls_key": key}
    settings |= {name: str(path) for name, path in files.items()}
    node = NodeProcess(folder, ["--no-populate", "--host", "127.0.0.1"], settings)
    node.token, node.tls = TOKEN, ssl.create_default_context(cafile=authority.ca)
    return node


def log_of(node: NodeProcess, job: str, stream: str = "stdout") -> str:
    status, text = node.request("GET", f"/jobs/{job}/logs?stream={stream}")
    return str(text) if status == 200 else ""
