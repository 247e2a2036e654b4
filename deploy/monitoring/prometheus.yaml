# Start with: prometheus --config.file=deploy/monitoring/prometheus.yaml
# For members that run with --http-tls on, use prometheus-tls.yaml instead.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yaml

scrape_configs:
  # Use one job for each cluster, and begin its name with "woodpecker".
  - job_name: woodpecker
    file_sd_configs:
      - files: [targets.yaml]

# Firing alerts are listed at http://localhost:9090/alerts. To be notified, add your Alertmanager:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["localhost:9093"]
