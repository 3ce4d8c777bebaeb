"""The features that are built on the core, one package each."""
