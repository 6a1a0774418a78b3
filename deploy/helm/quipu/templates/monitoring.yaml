{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "quipu.name" . }}
  labels: {{- include "quipu.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "quipu.selector" . | nindent 6 }}
      app.kubernetes.io/component: master
  endpoints:
    - port: https
      scheme: https
      authorization:
        credentials: {name: {{ include "quipu.readerSecret" . }}, key: token}
      tlsConfig:
        serverName: {{ include "quipu.host" . }}
        ca:
          secret: {name: {{ include "quipu.readerSecret" . }}, key: ca.pem}
      # The alerts select these labels.
      relabelings:
        - {targetLabel: job, replacement: quipu}
        - {targetLabel: cluster, replacement: {{ include "quipu.name" . }}}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "quipu.name" . }}
  labels: {{- include "quipu.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
