"""Keeps trees on this node's disk, and writes them to the folders of jobs. It knows nothing about other nodes.

- `store` has the trees, and `objects` their contents. `loans` lets the large files of running jobs serve as objects.
- `drafts` writes new files, and `flush` makes them durable. `additions` lets concurrent jobs share their flushes.
- `unpack` writes a tree to a job's directory, and `shared_folder` to one that jobs read through overlays.
"""
