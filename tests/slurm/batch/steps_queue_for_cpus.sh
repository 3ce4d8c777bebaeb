#!/bin/bash
#SBATCH -N1 -n1
for _ in 1 2 3; do
    srun -n1 --exclusive sh -c 'echo start >>order; sleep 0.3; echo end >>order' &
done
wait
