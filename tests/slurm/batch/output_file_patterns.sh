#!/bin/bash
#SBATCH -J fit -o %x-J%j-%n-%3t-100%%.out -e %x-J%j.err
echo out
echo err >&2
