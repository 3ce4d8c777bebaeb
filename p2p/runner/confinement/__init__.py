"""Has the kernel confine a process and all its descendants, without root. `p2p.worker.confinement` writes the `policy`.

    runner ── fork (`start`), or `launcher` ── `restriction.apply` ──┬── the job
          `link`: a socket pair                                      └── its `door`, which starts `exec` and ssh

`restriction.apply` gives the process `namespaces` with `private_mounts`, `landlock` rules and a `syscall_filter`, and
takes its privileges. On older kernels, `hiding` closes what Landlock cannot. Afterwards only the kernel takes part in
the job's system calls.

It always runs in a process of its own. A restricted thread would share its Landlock domain with the job, which could
then signal the runner. In a container, the init applies it.

The modules that `launcher` imports must load within a few milliseconds, so they do not import ``typing``, ``pathlib``
or ``socket``. docs/concepts/confinement.md says what each kernel enforces.
"""
