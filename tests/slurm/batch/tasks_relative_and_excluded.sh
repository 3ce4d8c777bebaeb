#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
echo "first node: $SLURMD_NODENAME"
srun -N1 -n1 -r1 tools/place
srun -N1 -n1 -x "$SLURMD_NODENAME" tools/place
