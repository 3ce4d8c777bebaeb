"""Brings the files of jobs into a local folder. `results` chooses the trees, and `landing` writes them."""
