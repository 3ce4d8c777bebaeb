"""Answers the nodes' questions about copies of files, from `coordination.leader.files` and the queue."""
