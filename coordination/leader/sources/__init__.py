"""The files that a job gets from other jobs: `awaited_files` in general, and those of `ended_services`."""
