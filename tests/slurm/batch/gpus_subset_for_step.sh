#!/bin/bash
#SBATCH -N1 -n1 --gres=gpu:2
srun --gres=gpu:1 sh -c 'tools/gpus; tools/show SLURM_GPUS_ON_NODE'
srun --gres=none tools/show SLURM_GPUS_ON_NODE
