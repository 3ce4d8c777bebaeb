"""Real nodes with a worker's credential, which they get as the machine of a pool or of an invite does."""

from __future__ import annotations

import secrets
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.support.nodes import NodeProcess, wait_until


def untrusted_node(
    via: NodeProcess, folder: Path, name: str = "rented", *, flags: Sequence[str] = (), **settings: Any
) -> NodeProcess:
    """An invited node of the cluster of `via`, which needs a token.

    It is not started yet. Its `token` is the credential, with which `as_worker` sends requests to other nodes. It has
    no certificate, and its own port speaks plain HTTP.
    """
    return node_with(invited(via, name), via, folder, name, flags=flags, **settings)


def invited(via: NodeProcess, name: str) -> str:
    """Creates and uses an invite without a release. Returns the credential."""
    body = {"node": name, "root": "5f" * 32, "size": 1, "install": {}, "files": {}, "trusted": False}
    status, invite = via.request("POST", "/invites", body)
    assert status == 201, invite
    status, joined = via.request("POST", "/join", headers={"P2P-Join-Token": invite["token"]})
    assert status == 200, joined
    return joined["cluster_token"]


def rented(via: NodeProcess, folder: Path, pool: str = "far") -> tuple[str, str]:
    """Adds an untrusted pool, and joins as its first machine. Returns the name and the credential.

    A job with the label ``site=POOL`` makes the pool rent the machine. It runs `true`, and stays in the queue.
    """
    folder.mkdir(parents=True)
    there = shlex.quote(str(folder))
    up = f'printf %s "$P2P_JOIN_COMMAND" > {there}/.new && mv {there}/.new {there}/$1'
    options = {"up": up, "down": f"rm -f {there}/$1", "list": f"ls {there}"}
    resources = {"cpus": 1, "labels": {"site": pool}}
    added = {"name": pool, "provider": "command", "max_nodes": 1, "options": options, "resources": resources}
    status, body = via.request("POST", "/pools", {**added, "trusted": False})
    assert status == 200, body
    via.submit(command=["true"], requires={"labels": {"site": pool}})
    (request,) = wait_until(lambda: list(folder.glob(f"{pool}-*")))
    *_, token, name = shlex.split(request.read_text())
    claim = {"name": name, "key": secrets.token_hex(16)}
    status, plan = via.request("POST", "/join/pool", claim, headers={"P2P-Join-Token": token})
    assert status == 200, plan
    return name, plan["cluster_token"]


def node_with(
    credential: str, via: NodeProcess, folder: Path, name: str, *, flags: Sequence[str] = (), **settings: Any
) -> NodeProcess:
    file = folder / "config/token"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch(mode=0o600)
    file.write_text(credential)
    settings["auth_token_file"] = str(file)
    if credential != via.token:  # a node with the cluster token derives the CA from it
        ca = file.with_name("ca.pem")
        ca.write_text(via.request("GET", "/ca.pem")[1])
        settings["tls_ca"] = str(ca)
    node = NodeProcess(folder, ["--no-populate", "--peers", via.address, *flags], settings, node_id=name)
    node.token = credential
    return node


def as_worker(credential: str) -> dict[str, str]:
    """The `headers` of a request with a worker's credential."""
    return {"Authorization": f"Bearer {credential}"}
