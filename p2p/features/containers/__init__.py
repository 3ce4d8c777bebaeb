"""A node's support for jobs with an `image`.

`engines` finds Docker, Podman or Apptainer and knows their command lines, and `gpus` their ways to pass GPUs. `images`
pulls a job's image. `launch` decides what the container gets, and builds the command of its keeper
(`p2p.runner.containers`). `node_python` makes the node's Python, and with it ``p2pctl`` and ``p2p-engine``, work in any
image.
"""
