"""The directory that `p2p.features.engines.driver_paths` puts on the ``PYTHONPATH`` of Dask and Ray workers."""
