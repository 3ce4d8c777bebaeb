submit() { sbatch --parsable -o /dev/null "$@"; }
good=$(submit -J good -c2 -t 5 --wrap true)
bad=$(submit -J bad -t 5 --wrap 'exit 3')
killed=$(submit -J killed -t 5 --wrap 'kill -KILL $$')
tools/until-state "$good" COMPLETED
tools/until-state "$bad" FAILED
tools/until-state "$killed" FAILED
sacct -X --parsable2 -j "$good,$bad,$killed" -o JobID,JobName,State,ExitCode,NNodes,AllocCPUS,Timelimit | sed 's/^[0-9]/J&/'
sacct -X -j "$bad" -o JobName,State%12,ExitCode
