sbatch -Q -W --requeue --open-mode=append --wrap '
    echo "J$SLURM_JOB_ID, restart ${SLURM_RESTART_COUNT-unset}"
    [ "$SLURM_RESTART_COUNT" ] && exit
    scontrol requeue $SLURM_JOB_ID &
    exec sleep 600'
