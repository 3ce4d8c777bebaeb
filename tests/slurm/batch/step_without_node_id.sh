#!/bin/bash
# Snakemake removes most of Slurm's variables before it calls srun.
unset SLURM_NODEID SLURM_PROCID SLURM_LOCALID
srun -n1 --cpu-bind=q sh -c 'tools/place; exit 5' 2>/dev/null
echo "exit $?"
