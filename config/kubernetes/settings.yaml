# The settings of every node in the StatefulSet. config/cluster.example.yaml lists all of them.
data_dir: /var/lib/p2p/data
log_dir: /var/lib/p2p/logs
populator:
  enabled: false
work:
  container_engine: none
  drain_on_sigterm: true # jobs do not outlive their Pod, so they save and move first
  notice_seconds: 110    # less than terminationGracePeriodSeconds
