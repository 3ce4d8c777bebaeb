"""Sends a local folder to the cluster. `sender` runs the steps: `choose`, `scan` and `upload`."""
