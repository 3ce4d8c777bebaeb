"""The commands that also run without their noun, because files that releases up to 0.6.0 wrote for users call them so:
the programs of ``p2pctl slurm install``, and the ssh configuration of ``p2pctl jobs ssh-config``."""

IN_WRITTEN_FILES = frozenset(
    {"sbatch", "srun", "squeue", "scancel", "sinfo", "sacct", "scontrol", "sacctmgr", "sshare", "ssh-proxy"}
)
