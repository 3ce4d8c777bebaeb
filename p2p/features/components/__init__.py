"""A node's part in a job with components, such as a learner and its players.

The guide is docs/guides/components.md, and docs/internals/components.md has the design.

    followers.py            polls for the folders that an attempt follows, and downloads them
    followed_folder.py      writes their files
    node.py                 what components add to a node
    gate.py                 holds an attempt until it may start, and checks its ports
    forwards.py             listens on a needed port
    routes.py               the other end of a forward
    connections.py          the frames between the two
"""
