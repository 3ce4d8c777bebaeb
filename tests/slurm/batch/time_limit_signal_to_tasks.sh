#!/bin/bash
#SBATCH -N1 -n2 --time=2 --signal=INT@100
srun sh -c 'trap "echo task $SLURM_PROCID got INT; exit 0" INT; while :; do sleep 0.5; done' 2>/dev/null | sort
echo "the script continues"
