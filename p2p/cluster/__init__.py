"""Connects a node to the others: membership, transport, bootstrap and the choice of voters.

Start with `cluster`, which joins gossip (`membership`), the links between nodes (`transport`) and the Raft replica.
`bootstrap` decides whether a new node founds or joins a cluster, and `autopilot` decides which nodes vote. Both are
pure; `bootstrapper` and `voter_admin` execute their decisions. `network` knows which nodes are far or slow.
See docs/internals/membership.md.
"""
