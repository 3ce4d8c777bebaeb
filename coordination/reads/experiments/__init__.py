"""Reads jobs as the `runs` of an experiment: their `metrics`, `curves` and `results`, and the `choice` of the best."""
