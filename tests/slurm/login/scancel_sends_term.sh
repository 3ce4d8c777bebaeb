job=$(sbatch --parsable -o /dev/null --wrap 'trap "echo TERM >.got; mv .got got; exit" TERM; touch .started; while :; do sleep 0.1; done')
tools/await .started
scancel "$job"
tools/await got
tools/until-state "$job" CANCELLED
