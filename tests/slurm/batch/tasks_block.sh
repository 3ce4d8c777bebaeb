#!/bin/bash
#SBATCH -N2 --ntasks-per-node=2
echo "first node: $SLURMD_NODENAME"
srun tools/place | sort
srun -n3 tools/place | sort
