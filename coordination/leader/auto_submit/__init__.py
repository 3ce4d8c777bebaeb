"""Jobs that the cluster submits itself: from `schedules`, from `training_loops`, and to keep a `population`."""
