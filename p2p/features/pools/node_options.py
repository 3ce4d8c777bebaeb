"""How the machines of a pool install and configure their nodes: the field `node` of its record."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from importlib import metadata
from typing import Annotated, Any

from pydantic import BeforeValidator, Field

from config import settings, typed
from config.access import SettingsError
from coordination.errors import InvalidInput, Refused
from coordination.jobs.field_types import StrictModel, Text
from coordination.pools.records import MachinePool
from p2p.features.pools import node_certificate
from p2p.features.pools.node_certificate import JoinLeader
from p2p.worker.machine.resources import ResourcesFile

# The settings that the join command decides, each with the node option that replaces it, if there is one.
MANAGED = {
    **dict.fromkeys(("node_id", "pool", "peers", "voter", "spot", "worker", "auth_token", "auth_token_file"), ""),
    **dict.fromkeys(("tls_cert", "tls_key", "tls_ca"), "certificate"),
    **dict.fromkeys(("data_dir", "log_dir"), "folder"),
    "resources": "resources.KEY",
}

Line = Annotated[Text, Field(min_length=1, max_length=4_096, pattern=r"^[^\r\n]+$")]
Names = Annotated[
    list[Annotated[str, Field(pattern=r"^[a-z0-9-]+$")]],
    BeforeValidator(lambda value: value.split(",") if isinstance(value, str) else value),
]


class NodeOptions(StrictModel):
    """The values of ``p2pctl nodes pools add --node-option KEY=VALUE``. ``KEY=`` removes one.

    Name an entry of a mapping with dots, as in ``settings.work.max_jobs=4``. With a CA of your own, pass
    ``certificate=FILE``: a PEM file with a key, and a certificate whose common name starts with ``pool`` and a space.
    """

    python: Line = Field("python3", max_length=200, description="the Python that the machine tries first")
    folder: Line | None = Field(
        None, description="directory in which each node creates its own, such as `$SCRATCH`; null: `~/p2p-pool`"
    )
    cache: Line | None = Field(
        None, description="directory for the installed releases, which machines may share; null: `~/.cache`"
    )
    extras: Names = Field(default_factory=list, description="extras of the package to install")
    env: dict[Annotated[str, Field(pattern=r"^[A-Za-z_][A-Za-z0-9_]*$")], Text] = Field(
        default_factory=dict, description="variables for the installation, the node and its jobs; stored unencrypted"
    )
    settings: dict[str, Any] = Field(
        default_factory=dict,
        description="node settings, as in cluster.yaml; `cluster.lost_seconds` defaults to 30 minutes, and a trusted "
        "node accepts connections with `advertise=auto`",
    )
    resources: dict[str, Any] = Field(default_factory=dict, description="overrides of the detected resources")
    on_lost: Text | None = Field(
        None, description="shell command that runs after the node named `$P2P_MACHINE` has lost the cluster"
    )


def options_of(pool: MachinePool) -> NodeOptions:
    """Raises InvalidInput."""
    try:
        return typed.fit(NodeOptions, {key: value for key, value in pool.node.items() if key != node_certificate.KEY})
    except typed.InvalidField as error:
        raise InvalidInput("node", str(error)) from None


async def check(pool: MachinePool, cluster: JoinLeader) -> MachinePool:
    """Returns the pool to store, in which the key of its nodes' certificate is encrypted.

    `cluster` is the leader's `Context` or `NodeParts`. Raises InvalidInput if the pool's nodes could not join.
    """
    options = options_of(pool)
    await asyncio.to_thread(_check_files, pool, options)
    if pool.trusted or isinstance(pool.node.get(node_certificate.KEY), str):
        await node_certificate.usable(pool, cluster)
    return replace(pool, node=await node_certificate.sealed(pool, cluster))


def merged(base: Mapping[str, Any], over: Mapping[str, Any]) -> dict[str, Any]:
    """`base` with the values of `over`. Mappings are merged at every depth."""
    both = {key for key, value in over.items() if isinstance(value, Mapping) and isinstance(base.get(key), Mapping)}
    return {**base, **over, **{key: merged(base[key], over[key]) for key in both}}


def _check_files(pool: MachinePool, options: NodeOptions) -> None:
    """Validates what becomes the node's settings and resources files. Blocks."""
    for key in sorted(options.settings.keys() & MANAGED.keys()):
        instead = f"; use the node option {MANAGED[key]}" if MANAGED[key] else ""
        raise InvalidInput(f"node.settings.{key}", f"is set by the pool{instead}")
    given = {key: value for key, value in options.settings.items() if (key, value) != ("advertise", "auto")}
    placeholders = {"node_id": "node", "pool": pool.name, "peers": ["peer:1"], "data_dir": "/", "auth_token": "0" * 16}
    try:
        settings.build({"host": "127.0.0.1", **given, **placeholders})
    except SettingsError as error:
        raise InvalidInput("node.settings", str(error)) from None
    try:
        typed.fit(ResourcesFile, options.resources)
    except typed.InvalidField as error:
        raise InvalidInput("node.resources", str(error)) from None
    for extra in sorted(set(options.extras) - (known := set(distribution().metadata.get_all("Provides-Extra") or ()))):
        raise InvalidInput("node.extras", f"there is no extra {extra!r}; choose from {', '.join(sorted(known))}")


def distribution() -> metadata.Distribution:
    """The installed project, whose release the machines get. Blocks. Raises Refused (409)."""
    try:
        return metadata.distribution("p2p-orchestrator")
    except metadata.PackageNotFoundError:
        raise Refused(
            409, "the leader runs from a checkout that is not installed, so it has no release for a pool's machines; "
            "run `pip install -e .` in that checkout",
        ) from None  # fmt: skip
