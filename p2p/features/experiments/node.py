"""What this feature adds to a node."""

from __future__ import annotations

from p2p.features.experiments.routes import curves, reports, results
from p2p.node.feature import NodeFeature

FEATURE = NodeFeature(routes=[curves.routes, reports.routes, results.routes])
