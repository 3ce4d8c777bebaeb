"""A job gets the results of earlier runs as their programs wrote them, even if this system cannot store them so.

`p2p.cli.run.original_names` remembers the names that were changed and the links that were skipped.
`upload` puts them into the next upload.
"""
