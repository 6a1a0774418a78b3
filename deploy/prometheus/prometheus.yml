# An example: one master, scraped over TLS with a token of the role `read`.
#
#   quipu token new prometheus --role read > /etc/prometheus/quipu.token
#   quipu secret ca --secret-file /etc/quipu/secret > /etc/prometheus/quipu-ca.pem
#
# docs/MONITORING.md says more. Check changes with scripts/promtool.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml
  - recording.yml

scrape_configs:
  - job_name: quipu
    scheme: https
    authorization:
      type: Bearer
      credentials_file: quipu.token
    tls_config:
      ca_file: quipu-ca.pem
    static_configs:
      - targets: ["10.0.0.1:7402"]
        labels:
          cluster: quipu
