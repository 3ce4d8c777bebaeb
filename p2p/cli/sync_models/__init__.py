"""``scripts/sync_models.py``, which distributes, verifies and prunes models."""
