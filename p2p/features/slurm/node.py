"""What Slurm compatibility adds to a node: the route that signals a batch job."""

from __future__ import annotations

from p2p.features.slurm import routes
from p2p.node.feature import NodeFeature

FEATURE = NodeFeature(routes=[routes.routes])
