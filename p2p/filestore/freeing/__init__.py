"""Frees space on this node's disk. `coordination.space.node_plan` chooses what goes, and `space` builds the parts.

- `cleaner` deletes the trees that nothing needs, and verifies the others. `old_trees` deletes replaced snapshots from
  all nodes immediately.
- When space is short, `snapshot_space` drops spare snapshots, and `eviction` the trees that the archive has.
- `job_room` keeps room for what running jobs are about to write, and `cache_limits` bounds the caches.
"""
