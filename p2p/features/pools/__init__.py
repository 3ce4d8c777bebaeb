"""The I/O around the decisions of `coordination.pools`: stored records, providers, and how a machine joins."""
