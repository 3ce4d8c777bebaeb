"""The name of a pool's machine, ``POOL-LABEL-NUMBER``, which is also the id of its node.

The label identifies the cluster, and the number identifies the request. No number is used twice in a cluster. The name
is valid as a host name, a Kubernetes object name and a Slurm job name.
"""

from __future__ import annotations

import hashlib
import re

POOL_NAME = r"^[a-z]([a-z0-9-]{0,22}[a-z0-9])?$"
LABEL_CHARS = 8


def label_of(cluster_id: str) -> str:
    return hashlib.sha256(cluster_id.encode()).hexdigest()[:LABEL_CHARS]


def machine_name(pool: str, label: str, number: int) -> str:
    return f"{pool}-{label}-{number}"


def is_ours(name: str, pool: str, label: str) -> bool:
    """Whether the cluster with this label could have requested a machine of this name for this pool."""
    return re.fullmatch(f"{pool}-{label}-[1-9][0-9]{{0,11}}", name) is not None


def number_of(name: str) -> int:
    return int(name.rpartition("-")[2])
