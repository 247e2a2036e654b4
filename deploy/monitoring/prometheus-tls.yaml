# Like prometheus.yaml, for members that run with --http-tls on. Put their ca.pem beside this file.
# Start with: prometheus --config.file=deploy/monitoring/prometheus-tls.yaml
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yaml

scrape_configs:
  - job_name: woodpecker
    scheme: https
    # Each member's certificate must list the host by which targets.yaml names it.
    tls_config:
      ca_file: ca.pem
    file_sd_configs:
      - files: [targets.yaml]
