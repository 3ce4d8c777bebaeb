"""Disk quotas that ``statvfs`` does not show.

`limit` knows the capacity of the node's volume, which is declared, or learned with a `probe`. `meter` measures how much
of it is used, and reads only the directories that `changes` names. Guards get the result from `p2p.system.disk_space`.
`ballast` is the space with which a node recovers from a full volume.
"""
