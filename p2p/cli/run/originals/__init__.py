"""A job gets the results of earlier runs as their programs wrote them, even if this system cannot store them so.

`record` remembers the names that were changed and the links that were skipped (`p2p.transfer.fetching.local_names`).
`upload` puts them into the next upload.
"""
