"""The client's half of the file plane: the format of a folder, and how one is sent and fetched.

A folder is described by a `tree`: a list of paths, with the digests of each file's chunks. The digest of that list is
the tree's *root*. Equal folders therefore have equal roots, and a transfer can be verified chunk by chunk.

- The format: `content`, `tree`, `parts`.
- Sending: `choose` selects the files (with `git` and `ignore_files`), `scan` hashes them (with the cache `remembered`),
  and `upload` transfers them. `sender` runs these steps. For a job's `working_dir`, `omitted` and `not_sent` report
  what is left out, and `outside_links` handles the links that a tree cannot contain.
- Fetching: `results` decides which trees of a job are fetched, and `landing` writes them to a local folder, using
  `selection`, `local_names`, `layout`, `folder_changes`, `fetch_log` and `staging`. `download` and `incoming` transfer
  and verify the chunks. `fetch_record` reports a complete download to the leader.

Nodes use this package too, but it imports nothing of theirs. Their half is `p2p.filestore`.
"""
