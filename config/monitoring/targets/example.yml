# One entry per cluster. Prometheus reloads this file when it changes. Do not list outbound-only nodes: the other
# nodes report their state (p2p_members).
- targets:
    - box-1:8770
    - box-2:8770
    - box-3:8770
  labels:
    cluster: home            # the rules and the dashboard group by this label
