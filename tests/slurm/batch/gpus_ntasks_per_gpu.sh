#!/bin/bash
#SBATCH -N1 --gpus=2 --ntasks-per-gpu=2
tools/show SLURM_NTASKS_PER_GPU SLURM_CPUS_ON_NODE
srun tools/gpus | cut -d: -f2 | sort
