#!/bin/bash
#SBATCH -N2
echo "script on $SLURMD_NODENAME, node id $SLURM_NODEID" >>ran
srun tools/place | sort
scontrol show hostnames | wc -l
