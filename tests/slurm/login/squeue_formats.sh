running=$(sbatch --parsable -o /dev/null -J first -N2 --ntasks-per-node=2 -t 90 --comment=note --wrap 'touch .started; exec sleep 600')
pending=$(sbatch --parsable -o /dev/null -J second -t 1-12 --array=0-2 --begin=now+1hour --wrap true)
tools/await .started
tools/until-state "$running" RUNNING
squeue -j "$running" | head -n 1
squeue -j "$running,$pending" -o 'J%i|%j|%T|%t|%D|%C|%l|%P' | LC_ALL=C sort -t'|' -k2
squeue -h -j "$running" -o '%.8j|%8T|%.3t|%k|%Z'
squeue -h -r -t PD -n second -o 'J%F %K J%i'
scancel "$running" "$pending"
tools/until-state "$running" CANCELLED
