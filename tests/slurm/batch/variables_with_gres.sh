#!/bin/bash
# Lightning starts one process per GPU itself only if SLURM_NTASKS is unset.
#SBATCH --gres=gpu:2 --cpus-per-task=2
tools/allocation
tools/gpus
