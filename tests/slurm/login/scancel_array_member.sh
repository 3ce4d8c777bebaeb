array=$(sbatch --parsable -o /dev/null --array=0-1 --wrap 'touch .started$SLURM_ARRAY_TASK_ID; tools/await .finish')
tools/await .started0 .started1
scancel "${array}_1"
tools/until-state "${array}_1" CANCELLED
touch .finish
tools/until-state "${array}_0" COMPLETED
sacct -X -n -P -j "$array" -o JobID,State | sed 's/^/J/; s/ by [0-9]*$//' | sort
