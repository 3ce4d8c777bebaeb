"""The Python SDK: ``from p2p import Client``.

- `client`: `Client`, the entry point. `aio`: the same for asyncio programs.
- `futures`: `Job` and `Map`, the futures that it returns.
- `executor`: a `concurrent.futures.Executor` that runs calls on `warm` workers, or else as jobs (`call_jobs`).
  `pool_call` is its future.
- `calls`: serializes function calls and their outcomes. `run_calls` runs the calls in the job.
- `call_files` finds the files that a call writes in its job, and `returning` brings them back.
- `fields`: job fields as keywords. `keyword_clash` rejects those that could be meant for the function.
- `watcher`: waits for many jobs concurrently.
- `folder`: uploads the working directory. `pinned_folder`: keeps the version that jobs get. `folder_watch` detects
  changes, `own_writes` records the program's own, and `folder_revision` decides which ones are sent.
- `joblib_backend`: the joblib backend, which `Client` registers. `integrations`: plugins for Hydra and submitit.
- `in_job`: `report`, for code that runs in a job.
"""
