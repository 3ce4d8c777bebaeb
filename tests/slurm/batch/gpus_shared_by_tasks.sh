#!/bin/bash
#SBATCH -N2 --ntasks-per-node=2 --gpus-per-node=2
srun tools/gpus | sort
