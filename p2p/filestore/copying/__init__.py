"""Copies trees to other nodes. `coordination.scheduling.copies` decides where they go.

- `queue` makes the copies that this decision asks for, and `targets` describes the nodes to it.
- `awaited` is for the trees that a job or a client waits for. The leader's repairs (`p2p.loops.file_copies`), a leaving
  node (`p2p.filestore.leaving`) and an untrusted one (`p2p.filestore.untrusted`) use the same queue.
- A large tree is downloaded by its target, and `outgoing_copies` moves a slow copy to another node. Small trees are
  sent in `bundles`: `pushes` sends new ones, and `bulk_copies` a backlog.
"""
