"""Runs a command in a container, so that it behaves like any other process of the runner.

    runner ── keeper ── engine's client          (on the host)
                 │ Unix socket: the command, its variables, its standard streams, signals, the exit status
                init ── the command               (in the container, as a child of the engine)

The `keeper` is the attempt's main process. It asks the engine for a container that runs `init`, and hands the command
to it. The engine therefore sees no variable, secret or output of the job. The container shares the host's process,
network and IPC namespaces, so the runner and the node measure and inspect its processes directly.

A container outlives the engine's client, so two things make sure that it goes. The init kills every process as soon as
the keeper's socket closes. The keeper also writes a `record` before the container exists, and the runner (`owner`)
removes through the engine every container whose keeper is gone (`removal`), also after a restart of the machine.

`mount_points` prepares the mounts from the job's folder, `entry_points` reads an image's ENTRYPOINT, and `unkept` finds
the files that are about to be deleted with the container. `hub_home` gives it a Hugging Face cache.

`p2p.features.containers` finds the engine, pulls the image and builds the keeper's command line.
"""
