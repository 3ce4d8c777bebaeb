"""Slurm-compatible commands, such as ``sbatch``, ``srun`` and ``squeue``.

`script` finds the ``#SBATCH`` lines, `options` parses them, `layout` and `request` convert them to job flags and
Slurm's variables, and `exports` selects the environment. `submit` builds the job, which `p2p.features.slurm.in_job`
runs on its nodes.

`squeue`, `sacct`, `sinfo` and `scontrol` query the cluster. `selection` reads the jobs, `job_fields` and `node_fields`
translate records to Slurm's terms, and `columns` applies a format. `install` writes the commands as programs.
"""
