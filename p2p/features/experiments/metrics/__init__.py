"""Reads the metrics of an attempt from the files and the output of an unchanged program.

A *source* turns one file or stream into samples, a block at a time: `own_reports`, `tensorboard`, `lightning`,
`trainer_state` and `patterns`. `collector` merges the sources of one attempt into the `points` of each `metric`,
which continues the `saved_values` of the attempt's snapshot. The summary, the rungs and the `curve_file` come from
these. `p2p.features.experiments.metric_watch` decides when that happens. Everything here blocks.
"""
