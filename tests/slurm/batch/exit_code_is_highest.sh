#!/bin/bash
#SBATCH -N2 --ntasks-per-node=2
srun sh -c 'exit $((SLURM_PROCID * 5 % 7))'
echo "exit $?"
