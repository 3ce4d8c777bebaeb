#!/bin/bash
#SBATCH -N1 --gpus=2 --cpus-per-gpu=2
tools/allocation
