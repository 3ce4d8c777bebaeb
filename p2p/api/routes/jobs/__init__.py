"""The routes that submit, inspect and change jobs. `records` has ``/jobs`` itself."""
