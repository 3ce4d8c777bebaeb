"""``p2pctl run``: runs a command on the cluster as if in the user's shell. It builds on submit, wait and fetch.

`command` is the command itself. Before the submission, `project` finds the folder, `packages` finds its environment
file, `defaults` fills in the flags, and `earlier_runs` decides which results of earlier runs are uploaded. Afterwards
`grid` follows an array, and `bring_back` has the `job_changes` applied by `merge`, which lists them in the `ledger`.
"""
