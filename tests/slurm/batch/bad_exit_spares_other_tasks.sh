#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
srun sh -c '[ $SLURM_PROCID = 0 ] && touch .failed && exit 3; tools/await .failed; sleep 0.5; echo survived'
echo "exit $?"
