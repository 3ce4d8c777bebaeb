#!/bin/bash
#SBATCH -N2 --ntasks-per-node=2
srun -o step%s-task%t-node%n.out -e task%2t.err sh -c 'echo out $SLURM_PROCID; echo err $SLURM_PROCID >&2'
