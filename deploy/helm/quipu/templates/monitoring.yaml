{{- $labels := mergeOverwrite (include "quipu.labels" . | fromYaml) (.Values.monitoring.labels | default dict) | toYaml }}
{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "quipu.name" . }}
  labels: {{- $labels | nindent 4 }}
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
        serverName: {{ include "quipu.tlsName" . }}
        ca:
          secret: {name: {{ include "quipu.readerSecret" . }}, key: ca.pem}
      # The alerts select these labels.
      relabelings:
        - {targetLabel: job, replacement: quipu}
        - {targetLabel: cluster, replacement: {{ include "quipu.name" . }}}
{{- end }}
{{- if .Values.monitoring.alerts }}
{{- $alerts := .Files.Get "alerts.yml" }}
{{- if .Values.monitoring.serviceMonitor }}
{{- /* The masters of another release must not hide the absence of this one's. */}}
{{- $own := printf "absent(up{job=\"quipu\", cluster=%q, namespace=%q})" (include "quipu.name" .) .Release.Namespace }}
{{- $alerts = replace "absent(up{job=\"quipu\"})" $own $alerts }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "quipu.name" . }}
  labels: {{- $labels | nindent 4 }}
spec:
  groups: {{- concat (.Files.Get "recording.yml" | fromYaml).groups (fromYaml $alerts).groups | toYaml | nindent 4 }}
{{- end }}
