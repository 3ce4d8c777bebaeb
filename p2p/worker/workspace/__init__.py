"""What an attempt finds beside its upload: its image's directories, the project's ignored files, and mounted inputs.

`p2p.worker.inputs` puts these in place, and `p2p.worker.snapshots` must tell them from what the job wrote.
"""
