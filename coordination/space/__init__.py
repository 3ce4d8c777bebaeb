"""The plan that frees disk space, in bytes and inodes alike. Pure: other modules measure, and carry it out.

- `amounts` describes a disk, and a node's file store on it.
- `node_plan` chooses what a node deletes by itself: folders, caches, and files that no job or name needs.
- `fleet_plan` chooses which fetched results the leader deletes when that is not enough.
- `holds` chooses whose new jobs must wait when that is not enough either.
- `forecast` estimates the growth, for an alert.
"""
