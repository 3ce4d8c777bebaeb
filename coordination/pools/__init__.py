"""Pools of machines that the leader requests and releases (docs/internals/pools.md).

This package has the records and the decisions, and does no I/O. `p2p.features.pools` stores the records and calls the
providers.
"""
