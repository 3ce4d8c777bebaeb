#!/bin/bash
#SBATCH -N2 --gpus-per-node=1 --ntasks-per-node=1
tools/allocation
