"""Slurm's commands and batch scripts, on a cluster without Slurm. Renting nodes from a real Slurm is part of `pools`.

Users read docs/guides/slurm.md and docs/reference/slurm.md. ``sbatch`` turns a script into an ordinary
job, whose main process runs the script and its ``srun`` steps. Start with `commands`, then `in_job`.

    commands/               sbatch, srun outside a job, and p2pctl slurm install
    in_job/                 the main process of a batch job on each of its nodes, and srun inside a job
    queries/                squeue, sacct, sinfo, scontrol and scancel ── selection.py (reads the jobs)
    states.py, notation.py  Slurm's states, exit codes, durations and sizes
    job_copy.py             the paths of a batch job in its copy of an uploaded directory
    node.py, routes.py      /jobs/{id}/signal, for scancel --signal

`coordination.jobs.values.slurm` defines the job field that carries the script and its options.
`p2p.worker.task_hosting` runs the tasks of a step.
"""
