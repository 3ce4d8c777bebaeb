"""The pure rules of experiments: metrics and their summaries, the best run, early stopping and timelines."""
