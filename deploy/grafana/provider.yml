apiVersion: 1
providers:
  - {name: Quipu, type: file, options: {path: /etc/grafana/dashboards}}
