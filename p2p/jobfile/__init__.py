"""Turns job files, and the flags that change them, into validated jobs.

Start with `reader`, which has the stages from the text to the jobs. `job_keys` translates the keys of one job, with the
table in `job_flags`. Both produce `job_settings`, the partial jobs that are merged. `job_start` works out a job's start
directory and launcher. `project_file` reads the ``p2p.yaml`` of ``p2pctl run``, and `grid_file` a table of runs.
`source_files` remembers which files were read, so that an upload can leave out those with credentials.

This package sends no request, and also runs on Windows. It prints nothing: a function that has something to tell the
user takes a `note`. Only `reader` and `job_keys` import pydantic, which a job without a file does not need.
"""
