"""A node's description of itself: `node_info` collects it, and `node_status` builds ``/status`` and ``/nodes``."""
