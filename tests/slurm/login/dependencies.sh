submit() { sbatch --parsable -o /dev/null "$@"; }
bad=$(submit --wrap 'tools/await .submitted; echo failed >>order; exit 1')
rescue=$(submit --dependency=afternotok:"$bad" --wrap 'echo rescued >>order')
squeue -h -j "$rescue" -o %T
touch .submitted
submit --wait --dependency=afterok:"$rescue",afterany:"$bad" --wrap 'echo finished >>order' >/dev/null
