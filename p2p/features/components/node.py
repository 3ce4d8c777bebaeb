"""What components add to a node."""

from __future__ import annotations

from p2p.node.feature import NodeFeature

FEATURE = NodeFeature()
