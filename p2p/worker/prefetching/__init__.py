"""Fetches files before a job needs them here.

Start with `prefetch`, which acts for a job that may move to this node. `next_versions` acts for the next job of a kind
on a far node, and `spare_models` copies the ``hf://`` inputs that only one node has.
"""
