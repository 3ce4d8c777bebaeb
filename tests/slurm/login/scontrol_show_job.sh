job=$(sbatch --parsable -J shown -N1 -n2 -c2 -t 10 -o shown.out --wrap 'touch .started; tools/await .finish')
tools/await .started
tools/until-state "$job" RUNNING
scontrol show job "$job" | tr ' ' '\n' | sed 's/^JobId=/&J/' | LC_ALL=C sort |
    grep -E '^(JobId|JobName|JobState|Partition|TimeLimit|NumNodes|NumCPUs|NumTasks|CPUs/Task|NodeList|BatchHost|WorkDir|StdOut|Restarts)='
touch .finish
tools/until-state "$job" COMPLETED
scontrol show job 999999 2>/dev/null || echo "unknown job: exit $?"
