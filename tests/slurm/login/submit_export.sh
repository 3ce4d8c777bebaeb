export COLOUR=red SHAPE=round
for export in ALL ALL,SHAPE=square SHAPE NONE; do
    sbatch -Q -W -o "$export.out" --export="$export" --wrap 'echo "${COLOUR-unset} ${SHAPE-unset}"' &
done
wait
