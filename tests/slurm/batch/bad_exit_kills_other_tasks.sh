#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
srun --kill-on-bad-exit sh -c 'tools/meet both 2; [ $SLURM_PROCID = 1 ] && exit 3; exec sleep 600' || echo failed
