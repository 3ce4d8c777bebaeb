#!/bin/bash
#SBATCH -N1 -n1
srun --overcommit -n3 tools/place | sort
