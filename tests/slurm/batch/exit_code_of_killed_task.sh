#!/bin/bash
srun sh -c 'kill -KILL $$'
echo "KILL $?"
srun sh -c 'kill -TERM $$'
echo "TERM $?"
