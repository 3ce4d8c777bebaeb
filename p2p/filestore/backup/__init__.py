"""Backups of a cluster: `queue_copy` copies the queue, `save` stores that copy and the trees it names, `prune` deletes
old backups, and `restore` makes a data directory. The layout is in `p2p.filestore.backup.archive`."""
