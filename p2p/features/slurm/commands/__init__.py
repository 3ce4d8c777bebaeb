"""``sbatch``, and ``srun`` outside a job.

`script` finds the ``#SBATCH`` lines, `options` parses them, `layout` and `request` convert them to job flags and
Slurm's variables, and `exports` selects the environment. `submit` builds the job, which `p2p.features.slurm.in_job`
runs on its nodes.

`install` writes the commands as programs. Those that query the cluster are in `p2p.features.slurm.queries`.
"""
