"""Downloads trees from other nodes. Transfers run on their own threads, so they never delay the event loop.

- `fetches` tracks the downloads, and `priorities` decides which of them use the link first.
- `slowness` compares the links to other nodes, and `local_parts` finds the parts that need no download.
- `tree_reader` reads single files of a tree without storing it.
"""
