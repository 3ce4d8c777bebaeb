"""The file plane: folders that travel between nodes, and between nodes and people.

A folder is a `tree`: a list of paths, and for each file the digests of its chunks. A tree is known by the digest of
that list, its *root*, so equal folders have equal roots wherever they are, and what arrives can be checked chunk by
chunk.

- `content`, `tree`, `parts`: digests, the list, and the numbers by which two sides name its chunks.
- `choose`, `scan`: which files of a folder travel, and the tree that they make. `git` and `ignore_files` say what is
  left out.
- `working_dir`: a job's directory on the submitter's machine. `omitted` and `not_sent` report what it leaves behind,
  and `outside_links` keeps the links that a tree cannot contain.
- `store`: the trees of this node, on its disk; `incoming`: those that are on their way. `unpack` puts one into the
  folder of a job, `shared_folder` into one that jobs read through overlays.
- `input_copies`: private copies of inputs that pass from job to job. `input_paths` merges an input with the project.
- `download`, `upload`: the bytes, over HTTP, on threads of their own: they never wait for the event loop, nor it for
  them.
- `remote_inputs`, `remote_fetch`: inputs that are URLs. `shared_work`: what several jobs wait for is done once.
- `copy_folder`: a folder with a Python environment in it, for another job.
- `changes`, `undeclared`: the files that a job wrote in its working directory, and which of them are kept.
- `selection`, `layout`, `folder_changes`, `fetch_log`, `staging`: the steps of a fetch into a local folder, which
  `p2p.cli.landing` puts together.
- `keeper`: which trees a node may delete, and whether those that it has are sound.

Which node has which tree is known to the leader (`coordination.leader.file_holders`). Names with versions, and what
jobs have left, are in the queue's state (`coordination.queue.file_table`): small entries, never bytes.
"""
