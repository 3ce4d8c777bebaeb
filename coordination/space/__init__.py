"""The plan that frees disk space, in bytes and inodes alike. Pure: other modules measure, and carry it out.

- `amounts` describes a disk, and a node's file store on it.
- `node_plan` chooses what a node deletes by itself: folders, caches, and files that no job or name needs.
- `fleet_plan` chooses which results the leader deletes when that is not enough, and which get their day of warning.
- `forecast` estimates the growth. It chooses the moment of a warning, and never what is deleted.
"""
