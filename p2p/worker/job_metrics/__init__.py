"""Reads the metrics of an attempt from the files and the output of an unchanged program.

A *source* turns one file or stream into samples, a block at a time: `own_reports`, `tensorboard`, `lightning`,
`trainer_state` and `patterns`. `collector` merges the sources of one attempt into its summary and into the file from
which its curves are drawn. `p2p.worker.agent.metric_watch` decides when that happens. Everything here blocks.
"""
