"""Fetches files before a job needs them here.

`prefetch` acts for a job that may move to this node, `next_versions` for the next job of a kind, and `spare_models` for
inputs that only one node has.
"""
