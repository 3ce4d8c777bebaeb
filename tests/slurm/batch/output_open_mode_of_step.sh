#!/bin/bash
echo old | tee appended >truncated
srun -o appended --open-mode=append echo new
srun -o truncated echo new
