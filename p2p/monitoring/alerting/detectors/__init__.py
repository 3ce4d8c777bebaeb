"""Detects problems of nodes and writes their alert messages. `p2p.loops.health_monitor` is the main caller."""
