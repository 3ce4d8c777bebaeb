# An example Prometheus configuration for a cluster. `promtool check config` validates it.
# Copy this folder to /etc/prometheus/p2p and list the nodes in targets/*.yml; see docs/operating/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - p2p.rules.yml

scrape_configs:
  - job_name: p2p            # the rules query up{job="p2p"}
    metrics_path: /metrics
    # Copy a node's ca.pem here. A separate file keeps the token out of this one and out of process lists.
    # A node without a token serves only its own user, on loopback; in that case remove these five lines.
    scheme: https
    tls_config: {ca_file: ca.pem}
    authorization:
      type: Bearer
      credentials_file: cluster.token
    file_sd_configs:
      - files:
          - targets/*.yml
        refresh_interval: 1m

alerting:
  alertmanagers:
    - static_configs:
        - targets: []        # host:9093 of an Alertmanager
