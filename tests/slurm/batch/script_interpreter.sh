#!/usr/bin/awk -f
#SBATCH --job-name=awk
BEGIN { print "job", ENVIRON["SLURM_JOB_NAME"]; exit 4 }
