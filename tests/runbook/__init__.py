"""Runs every block of the pages in ``docs/runbooks`` against real nodes.

`blocks` parses a page, and `pages` runs one of its sections. `deployment` is a host with a node, `fleet` is a cluster
of such hosts, and `repl` is the prompt that Python blocks are pasted into. For each section, the ``scenes`` modules set
up its situation and check the result of each block.
"""
