"""The client's half of the file plane: the format of a folder, and how one is sent and fetched.

A folder is described by a `tree`: a list of paths, with the digests of each file's chunks. The digest of that list is
the tree's *root*. Equal folders therefore have equal roots, and a transfer can be verified chunk by chunk.

- `content`, `tree` and `parts` define the format.
- `sending` chooses the files of a local folder, with the rules of `ignore_files`, and uploads them.
- `fetching` brings the files of jobs into a local folder.
- `download` and `incoming` transfer and verify the chunks of a tree, for clients and for nodes. A node writes small
  files into `packs`. `listing` downloads the tree itself, and `rates` measures the downloads.
  `stripes` divides a chunk among connections to a far node.

Nodes use this package too, but it imports nothing of theirs. Their half is `p2p.filestore`.
"""
