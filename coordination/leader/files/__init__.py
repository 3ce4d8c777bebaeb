"""What the leader knows about the files on the nodes: who holds each tree, and what is lost or about to leave."""
