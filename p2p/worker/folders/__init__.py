"""The folders of attempts: their layout, paths and mounts, how they are scanned, and how long they are kept.

Start with `folder_layout` for what is in a folder, and with `job_folders` for its outcome and its deletion.
"""
