echo old | tee appended >truncated
echo input >.input
mkdir inner
sbatch -Q -W -o appended --open-mode=append --input=.input --wrap cat
sbatch -Q -W --chdir=inner -o ../truncated --wrap 'pwd; echo $SLURM_SUBMIT_DIR $SLURM_JOB_NAME'
