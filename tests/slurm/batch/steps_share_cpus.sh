#!/bin/bash
# Four steps run concurrently, two on each node.
#SBATCH -N2 --ntasks-per-node=2
echo "first node: $SLURMD_NODENAME"
for _ in 1 2 3 4; do
    srun -N1 -n1 --exact sh -c 'tools/meet all 4; echo $SLURMD_NODENAME' >>.nodes &
done
wait
grep -c "$SLURMD_NODENAME" .nodes
grep -vc "$SLURMD_NODENAME" .nodes
