"""The response with which a pool's machine joins."""

from __future__ import annotations

from typing import Annotated, Any

from typing_extensions import TypedDict

from coordination.responses import says


class PoolJoinPlan(TypedDict):
    """The credentials of a pool's node, and the node options of its pool."""

    node: str
    cluster_token: Annotated[str | None, says("null on a cluster without a token")]
    ca: Annotated[str | None, says("the certificates of the trusted CAs; null without TLS")]
    certificate: Annotated[str | None, says("the key and the certificate of the pool's nodes; null without TLS")]
    settings: Annotated[dict[str, Any], says("the node's settings, without those that depend on the machine")]
    managed: Annotated[list[str], says("the settings that the machine must not change")]
    resources: Annotated[dict[str, Any], says("the node's resources file")]
    env: Annotated[dict[str, str], says("environment variables for the installation and the node")]
    extras: Annotated[list[str], says("the extras to install")]
    folder: Annotated[str | None, says("the directory in which the node creates its own")]
    cache: Annotated[str | None, says("the directory for installed releases")]
    on_lost: Annotated[str | None, says("the shell command to run after the node has lost the cluster")]
