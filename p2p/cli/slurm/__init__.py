"""The orders of Slurm: ``sbatch``, ``srun``, ``squeue``, ``scancel`` and ``sinfo``, for people who have a folder of
scripts.

    a script  --script-->  its #SBATCH lines  --options-->  what is asked for  --request-->  the flags of a job
                                                                          \\--prologue-->  what its process runs first

`script`, `options`, `values`, `request`, `exports`, `file_names` and `prologue` decide, and touch nothing; `submit` and
the files ``orders_*`` speak to a node. Slurm's variables are made where the job runs, by ``injob.sh``, which travels
with the script. There ``srun.sh`` and ``scontrol.sh`` stand in for the programs of these names.

Slurm's jobs have numbers, and scripts calculate with them: see `p2p.cli.job_numbers`.
"""
