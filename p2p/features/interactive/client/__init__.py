"""The client's side of working inside a job: the `connection`, the `console`, and the local `keyboard`."""
