#!/bin/bash
srun no-such-program 2>/dev/null
echo "missing $?"
touch .plain
srun ./.plain 2>/dev/null
echo "not executable $?"
