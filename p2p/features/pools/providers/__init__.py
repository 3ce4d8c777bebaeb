"""The systems that provide a pool's machines. `base.Provider` is their interface."""

from __future__ import annotations

from p2p.features.pools.providers.base import Provider
from p2p.features.pools.providers.command import CommandProvider
from p2p.features.pools.providers.kubernetes import KubernetesProvider
from p2p.features.pools.providers.slurm import SlurmProvider

PROVIDERS: dict[str, type[Provider]] = {
    "command": CommandProvider,
    "kubernetes": KubernetesProvider,
    "slurm": SlurmProvider,
}
