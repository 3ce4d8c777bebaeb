"""A node's part in a job with components, such as a learner and its players.

The guide is docs/guides/components.md, and docs/internals/components.md has the design.

    node.py                 what components add to a node
"""
