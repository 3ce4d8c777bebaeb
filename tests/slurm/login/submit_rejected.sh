for options in --no-such-option --time=soon --array=5-1; do
    sbatch $options --wrap true 2>/dev/null || echo "$options: rejected"
done
echo 'echo no interpreter line' | sbatch 2>/dev/null || echo "script: rejected"
