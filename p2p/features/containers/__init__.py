"""Runs a job with an `image` in a container of Docker, Podman or Apptainer.

`node` registers `images.Images` as a hook of the worker (`p2p.worker.hooks`). Start there.

1. `engines` finds an engine and knows its command lines and its way to pass GPUs. The node then advertises it.
2. `images` gets a job's image, after its secrets are fetched and before its folder is built. `pinning` decides which
   image a tag stands for, `pulls` runs the engine's client, and `pull_output` reads its progress and its errors.
   `tag_checks` tells the leader whether the tag of a cached job has moved.
3. `launch` decides what the container gets, and builds the command that the runner starts. `node_python` makes the
   node's Python, and with it ``p2pctl`` and ``p2p-engine``, work in any image.
4. `directories` is a second hook, for what ``docker run`` does besides. It reads the image's `config`, and decides
   what is `applied`. `exports` caches the image's directories, and `job_copies` copies them into the job's folder.
   `in_image` has the programs that this runs in a container.

Parts elsewhere:

- `coordination.jobs.values.images` has the syntax of references, and `coordination.jobs.features` keeps a job with an
  image off the nodes without an engine.
- `p2p.runner.containers` has the processes: the *keeper* that stands in for the command on the host, the container's
  first process, and the removal of leftovers. They are part of the runner, because they outlive the node.
- `p2p.features.environments` runs a `setup` in the image, and `p2p.features.interactive` enters a running container.
"""
