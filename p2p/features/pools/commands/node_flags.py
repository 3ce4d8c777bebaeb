"""Turns ``--node-option`` and ``--inventory`` of ``p2pctl nodes pools`` into the field `node` of a pool."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import yaml

from p2p.cli.call import Call
from p2p.system.errors import Usage

_TYPED = ("settings", "resources")  # their values are YAML, and those of the other options are text
_OWN_CERTIFICATE = "or pass a key and its certificate in one PEM file: --node-option certificate=FILE"


def node_options(
    call: Call, pool_name: str, pairs: Sequence[str], inventory: Path | None, *, is_new: bool, trusted: bool | None
) -> dict[str, Any]:
    """The pool's `node`, which the leader validates. Raises CliError.

    On a cluster with TLS it has a new certificate from the CA of `inventory`, where None means the default file. A new
    pool gets one if it is `trusted`, where None means the cluster's default. With `is_new=False`, a pool gets a new
    certificate only if `inventory` is given, or if it becomes trusted.
    """
    options: dict[str, Any] = {}
    for pair in pairs:
        _add(options, pair)
    if isinstance(file := options.get("certificate"), str):
        options["certificate"] = _read(Path(file).expanduser())
    elif trusted is not False and (is_new or trusted or inventory is not None):
        cluster = call.client().get("/invites")
        if cluster["ca_fingerprints"] and (trusted or not is_new or cluster.get("trusts_new_machines", True)):
            options["certificate"] = _issue(pool_name, inventory, cluster["ca_fingerprints"])
    return options


def _add(options: dict[str, Any], pair: str) -> None:
    key, equals, text = pair.partition("=")
    *sections, last = path = key.split(".")
    if not equals or not all(path):
        raise Usage(f"--node-option: {pair!r} is not KEY=VALUE")
    for section in sections:
        options = options.setdefault(section, {})
        if not isinstance(options, dict):
            raise Usage(f"--node-option: {key} conflicts with an earlier value of {section}")
    if last in options:
        raise Usage(f"--node-option: {key} is given twice")
    if not sections and not text:
        options[last] = None  # removes the option
    else:
        options[last] = _value(key, text) if path[0] in _TYPED and last not in ("advertise", "host") else text


def _value(key: str, text: str) -> Any:
    try:
        value = yaml.safe_load(text)
        json.dumps(value, allow_nan=False)
    except (yaml.YAMLError, TypeError, ValueError):
        raise Usage(f"--node-option: the value of {key} is not plain YAML; put it in quotes") from None
    return text if value is False and text == "off" else value  # as in memory_policy=off


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="ascii")
    except OSError as error:
        raise Usage(f"--node-option certificate: {path}: {error.strerror}") from None
    except UnicodeError:
        raise Usage(f"--node-option certificate: {path} is not in PEM format") from None


def _issue(pool_name: str, file: Path | None, trusted: list[str]) -> str:
    from p2p.deploy import inventory as inventories  # these are slow to load
    from p2p.deploy.certificates import trusted_authority
    from p2p.system.tls import POOL_SUBJECT

    path = inventories.find(file)
    needs = "the cluster uses TLS, so the pool's nodes need a certificate"
    if not path.exists():
        raise Usage(f"{needs}, and there is no inventory {path}", f"pass the fleet's --inventory, {_OWN_CERTIFICATE}")
    inventory = inventories.load(path)
    ca = trusted_authority(inventory, trusted)
    if ca is None:
        raise Usage(
            f"{needs}, and {path} has no CA", f"copy ca.pem and ca.key to {inventory.tls_dir}, {_OWN_CERTIFICATE}"
        )
    return ca.issue(POOL_SUBJECT + pool_name, frozenset({"localhost", "127.0.0.1"})).decode()
