"""A job's stored spec omits defaults, so an absent key must keep its meaning when a default changes."""

OMITTED_VALUES = {"on_hang": "warn"}  # the default up to 0.6.0
