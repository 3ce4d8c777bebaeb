"""The tables of the queue beside those of jobs and arrays. Only the state machine writes to them."""
