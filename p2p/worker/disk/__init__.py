"""Keeps room for attempts on this node's disk, and explains the failures of those that have none."""
