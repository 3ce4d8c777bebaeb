until [ -z "$(squeue -h)" ]; do sleep 0.5; done
sinfo | head -n 1 | tr -s ' '
sinfo -h -o '%P|%a|%l|%D|%T'
sinfo -h -N -o '%N|%c|%m|%t|%C'
