srun -N2 --label sh -c 'tools/place; exit $SLURM_PROCID' >.out
echo "exit $?"
sort .out
