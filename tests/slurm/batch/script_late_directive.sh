#!/bin/sh
#SBATCH --job-name=first
#SBATCH --job-name="second name"  # the last one counts
echo "$SLURM_JOB_NAME"
#SBATCH --job-name=ignored
cat # standard input is empty
