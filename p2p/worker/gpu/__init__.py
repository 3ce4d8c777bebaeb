"""Reads this node's GPUs, judges their health, and records which job used them."""
