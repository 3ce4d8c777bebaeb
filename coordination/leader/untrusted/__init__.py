"""The leader's calls as an untrusted node may make them. Its owner is root there, and can make it send anything.

`calls` lists the calls that are open to such a node, and limits each to that node's own attempts. `formats` checks the
values in them, and `capacity` what the node says about itself. `coordination.leader.placing.grants` knows what it was
given.
"""
