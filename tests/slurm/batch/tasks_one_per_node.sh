#!/bin/bash
#SBATCH -N2 --ntasks-per-node=2
echo "first node: $SLURMD_NODENAME"
srun -n2 --ntasks-per-node=1 tools/place | sort
srun -N1 -n2 tools/place | sort
