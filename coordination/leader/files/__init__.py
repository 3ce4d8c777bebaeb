"""What the leader knows about the files on the nodes: who holds each tree, and what is lost or about to leave.

`next_versions` predicts which inputs a worker will need next.
"""
