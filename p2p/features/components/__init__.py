"""A node's part in a job with components, such as a learner and its players.

The guide is docs/guides/components.md, and docs/internals/components.md has the design.

    delivery/               followed folders
    sqlite/                 reads and updates the databases in them
    node.py                 what components add to a node
    gate.py                 holds an attempt until it may start, and checks its ports
    forwards.py             listens on a needed port
    routes.py               the other end of a forward
    connections.py          the frames between the two
"""
