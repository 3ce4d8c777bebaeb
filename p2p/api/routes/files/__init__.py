"""The routes that store, list, download and delete files."""
