#!/bin/bash
trap 'got=USR1' USR1
scancel --batch --signal=USR1 "$SLURM_JOB_ID"
until [ "$got" ]; do sleep 0.1; done
echo "script got $got"
