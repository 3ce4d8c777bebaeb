"""Slurm-compatible commands: ``sbatch``, ``srun``, ``squeue``, ``scancel`` and ``sinfo``.

`script` finds the ``#SBATCH`` lines, `options` parses them, and `request` converts them to job flags. `prologue` builds
the shell code that runs before the script. Only `submit`, `sbatch` and `squeue` contact a node.

On the job's node, ``injob.sh`` sets Slurm's variables, and ``srun.sh`` and ``scontrol.sh`` replace those programs. See
`p2p.cli.job_numbers` for numeric job ids.
"""
