"""The node's half of the file plane: it stores trees and replicates them. `p2p.transfer` defines the format.

`node_files` builds the parts, and is what the rest of the node uses. Each folder has one job:

- `storing` keeps trees on this node's disk, and `freeing` deletes them when they are not needed or space is short.
- `fetching` downloads trees from other nodes, which `peer_addresses` reaches. `many_trees` requests thousands.
- `copying` gives trees their copies on other nodes. `repairs` does that for the leader, and `leaving` for a departure.
- `reporting` tells the leader what this node has.
- `untrusted` serves the nodes that hold no copies, `quota` measures disk quotas, and `backup` saves a cluster.

`tree_cache` keeps environments and URL inputs, and shares them between nodes. `remote_fetch` downloads the URLs.

The leader knows which node has which tree (`coordination.leader.files.holders`). Named versions and job results are
small entries in the queue's state (`coordination.queue.tables.files`); file content never goes through the journal.
"""
