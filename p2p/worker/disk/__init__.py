"""Keeps room for attempts on this node's disk, and explains the failures of those that have none.

Start with `disk_guard`, which frees space as jobs need it. `folder_pruning` deletes finished attempts' folders by their
retention, or on request. `full_disk` lets attempts finish on a full disk, and `quota_faults` decides whether a disk
quota has caused a failure. `p2p.worker.folders.job_folders` knows which folders may be deleted.
"""
