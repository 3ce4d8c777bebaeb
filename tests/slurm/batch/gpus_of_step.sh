#!/bin/bash
#SBATCH -N1 -n2 --gpus=2
srun -n1 --gpus=1 tools/gpus
srun -n2 --gpus-per-task=1 tools/gpus | sort
