"""Sends a local folder to the cluster.

`sender` runs the steps: `choose` selects the files, `scan` hashes them (with the cache `remembered`), and `upload`
transfers them. For a job's `working_dir`, `omitted`, `not_sent` and `left_out` report what is left out, and
`outside_links` handles the links that a tree cannot contain. `faster_node` may move a long upload to another node.
`own_rules` applies ``.p2pignore`` to single paths, and `repository` adds ``.git``. `credentials` and
`job_credentials` recognize the files that must stay on the user's machine.

For a client that sends a tar archive, the node does the same: `tar_archive` unpacks it, and `archived` makes working
directories of its folders, with the help of `archive_links`.
"""
