#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
srun seq 50000 | sort -n | cksum
