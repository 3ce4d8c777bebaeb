#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
printf 'one\ntwo\n' | srun sh -c 'echo $SLURM_PROCID: $(cat)' | sort
echo three | srun --input=none sh -c 'echo $SLURM_PROCID: $(cat)' | sort
