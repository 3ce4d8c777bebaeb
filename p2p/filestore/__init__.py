"""The node's half of the file plane: it stores trees and replicates them. `p2p.transfer` defines the format.

- `store` keeps this node's trees on disk, and `objects` their contents. `keeper` decides which may be deleted, and
  verifies the others. `additions` lets concurrent jobs share their flushes.
- `unpack` writes a tree to a job's directory, and `shared_folder` to one that jobs read through overlays.
- `node_files` gets trees from other nodes and sends them copies. Transfers run on their own threads, so they and the
  event loop never wait for each other. `copy_targets` chooses who gets a copy, and `peer_addresses` reaches them.
  `slowness` compares their links, and `outgoing_copies` moves a slow copy to another node.
  `pushes` sends small trees in shared requests.
- `tree_cache` keeps environments and URL inputs, and shares them between nodes. `cache_limits` bounds the caches.
- `space` builds the parts that free disk space, and `report_schedule` paces the reports to the leader.
- `remote_fetch` downloads inputs that are URLs. `backup` saves and restores a cluster.

The leader knows which node has which tree (`coordination.leader.files.holders`). Named versions and job results are
small entries in the queue's state (`coordination.queue.tables.files`); file content never goes through the journal.
"""
