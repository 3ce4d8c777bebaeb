"""Reads and writes the folder of an attempt, in which the job may have put anything. The worker and snapshots share it.

- `folder_layout` has the names in that folder, and `image_layout` the places of a container's paths. `folder_paths`
  records the absolute paths at which the job has seen it.
- `folder_scan` lists its files, `small_files` reads and writes single ones, and `caches` recognizes what tools leave
  there.
- `file_times` sets modes and times, and `job_moves` moves files.
"""
