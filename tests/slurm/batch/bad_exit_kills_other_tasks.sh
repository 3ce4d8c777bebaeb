#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
# Without stderr, because the shell reports it if the signal arrives while it still waits for meet.
srun --kill-on-bad-exit sh -c 'exec 2>/dev/null; tools/meet both 2; [ $SLURM_PROCID = 1 ] && exit 3; exec sleep 600' || echo failed
