#!/bin/bash
# The usual way to start a Ray head and its workers.
#SBATCH -N2 --ntasks-per-node=1
echo "first node: $SLURMD_NODENAME"
for node in $(scontrol show hostnames "$SLURM_JOB_NODELIST"); do
    srun --nodes=1 --ntasks=1 -w "$node" tools/place
done
