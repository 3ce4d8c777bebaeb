"""``p2pctl run``: runs a command on the cluster as if in the user's shell. It builds on submit, wait and fetch.

`command` is the command itself, and `start` submits its job. For that, `project` finds the folder, `packages` finds its
environment file, `defaults` fills in the flags, and `local_paths` redirects the paths in the arguments.
`missing_settings` adds the variables and ignored files of the user's `shell`, or asks. `opening` prints those of these
decisions that the user needs.

`p2p.merge` adds the results of earlier runs to the upload, and `earlier_copies` finds those that components have left
on the cluster.

After the submission, `streams` prints the job's output, and `grid` follows an array. `bring_back` has the job's files
merged into the project by `p2p.merge`, and reports the result. `early_download` fetches them while the cluster still
copies them. `offline` waits for a lost connection.
"""
