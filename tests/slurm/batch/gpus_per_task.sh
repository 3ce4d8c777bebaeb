#!/bin/bash
#SBATCH -N2 --ntasks-per-node=2 --gpus-per-task=1
tools/allocation
srun tools/gpus | sort
