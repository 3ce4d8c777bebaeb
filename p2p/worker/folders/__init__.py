"""The folders of attempts: their layout, paths and mounts, how they are scanned, and how long they are kept."""
