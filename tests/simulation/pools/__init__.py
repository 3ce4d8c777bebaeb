"""Runs the decisions about pools against a faulty provider, with changing leaders (docs/internals/pools.md)."""
