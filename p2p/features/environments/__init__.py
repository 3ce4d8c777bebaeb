"""Builds a job's `environment` or runs its `setup` once, and gives the result to later jobs.

`node` registers `worker.JobSetup`, which the worker calls between unpacking a job's working directory and placing its
inputs (`p2p.worker.hooks.Setup`). Start there. It goes through these steps:

1. `recipes` turns the job's fields into a shell script, and `uv_run` does so for a ``uv run`` command.
   `poetry`, `conda` and `pixi` have the scripts for those tools, and `requirements` chooses between uv and pip.
2. `reuse` decides whether an earlier `result` fits, by the files of the `project`, the `host` and the `gpu_target`.
   It also fits the project with the `locks` that its build has written.
3. Otherwise `runs` starts one `build` for all jobs that wait, and shows them its output. The build runs the script in
   a `scratch` copy of the job's folder, with the caches of `installers`. `failure` finds the cause of an error in the
   output, and `capture` lists what the script changed. `installation` stores that as a tree, while the first jobs run.
4. `late_bytecode` gets the bytecode of the result's `modules`, or has it compiled while the job runs. Meanwhile,
   `earlier_bytecode` passes on what Python has compiled in the previous job.
5. `placer` mounts or copies the result into the job's folder and adapts it to that path. `activation` gives the job
   its variables.

Parts elsewhere:

- `coordination.jobs.values.environment_files` knows the file formats. Beside it, `project_tools` chooses a project's
  tool and `environment_warnings` says what that leaves out, for both p2pctl and the node.
- `coordination.jobs.lane` has the tag by which placement prefers a node that has the result.
- `p2p.filestore.tree_cache` shares results between nodes.
- `p2p.worker.environments` has two programs that run inside a build. The runner takes no part in a build, which is a
  `p2p.worker.side_process`, or runs in the job's image (`p2p.features.containers`).

docs/internals/environments.md has the design.
"""
