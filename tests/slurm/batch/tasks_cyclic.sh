#!/bin/bash
#SBATCH -N2 --ntasks-per-node=2
echo "first node: $SLURMD_NODENAME"
srun --distribution=cyclic tools/place | sort
