{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quipu.name" . }}
  labels: {{- include "quipu.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quipu.selector" . | nindent 6 }}
  # Egress stays open for object stores, webhooks and traces.
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "quipu.selector" . | nindent 14 }}
    - from: {{ toJson .Values.networkPolicy.clients }}
      ports:
        - port: 7402
        - port: 7401
{{- end }}
