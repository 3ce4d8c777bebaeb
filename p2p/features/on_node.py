"""The features that every node has. `p2p.cli.app` lists their commands."""

from __future__ import annotations

from p2p.features.components.node import FEATURE as COMPONENTS
from p2p.features.containers.node import FEATURE as CONTAINERS
from p2p.features.environments.node import FEATURE as ENVIRONMENTS
from p2p.features.experiments.node import FEATURE as EXPERIMENTS
from p2p.features.interactive.node import FEATURE as INTERACTIVE
from p2p.features.notifications.node import FEATURE as NOTIFICATIONS
from p2p.features.pools.node import FEATURE as POOLS
from p2p.features.services.node import FEATURE as SERVICES
from p2p.features.slurm.node import FEATURE as SLURM
from p2p.features.versions.node import FEATURE as VERSIONS

FEATURES = (
    COMPONENTS,
    CONTAINERS,
    ENVIRONMENTS,
    EXPERIMENTS,
    INTERACTIVE,
    NOTIFICATIONS,
    POOLS,
    SERVICES,
    SLURM,
    VERSIONS,
)
ROUTES = [table for feature in FEATURES for table in feature.routes]
