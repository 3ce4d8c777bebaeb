#!/bin/bash
#SBATCH --job-name=fit
echo "J$SLURM_JOB_ID J$SLURM_JOBID"
tools/show SLURM_JOB_NAME SLURM_JOB_PARTITION SLURM_SUBMIT_DIR SLURMD_NODENAME
[ "$SLURM_JOB_USER" = "$(id -un)" ] && [ "$SLURM_JOB_UID" = "$(id -u)" ] && echo "the submitter's user"
[ "$SLURM_JOB_NODELIST" = "$SLURM_NODELIST" ] && echo "one node list"
((SLURM_JOB_ID > 0 && SLURM_JOB_ID < 2 ** 32)) && echo "the number fits 32 bits"
pwd
