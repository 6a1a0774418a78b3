# Prometheus as ../compose.yml runs it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml, recording.yml]

scrape_configs:
  - job_name: quipu
    scheme: https
    authorization: {credentials_file: /scrape/token}
    tls_config: {ca_file: /scrape/ca.pem}
    static_configs:
      - targets: ["master-1:7402", "master-2:7402", "master-3:7402"]
        labels: {cluster: quipu}
