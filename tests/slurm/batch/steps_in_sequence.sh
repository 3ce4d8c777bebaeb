#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
srun -N1 -n1 sh -c 'sleep 0.3; echo prepared >>data'
srun cat data
