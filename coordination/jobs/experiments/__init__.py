"""The pure rules of experiments: metrics and their summaries, the best run, and early stopping."""
