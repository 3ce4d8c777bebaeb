#!/bin/bash
# Without --exact, a step holds all the job's CPUs on its node.
#SBATCH -N1 -n2
for _ in 1 2; do
    srun -n1 sh -c 'echo start >>order; sleep 0.5; echo end >>order' &
done
wait
