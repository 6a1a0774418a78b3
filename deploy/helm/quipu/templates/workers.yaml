{{- $pod := dict "root" . "component" "worker" "values" .Values.workers -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "quipu.name" . }}-worker
  labels: {{- include "quipu.labels" . | nindent 4 }}
spec:
  {{- if eq .Values.autoscaling.mode "none" }}
  replicas: {{ .Values.workers.replicas }}
  {{- end }}
  selector:
    matchLabels: {{- include "quipu.selector" . | nindent 6 }}
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels: {{- include "quipu.selector" . | nindent 8 }}
        app.kubernetes.io/component: worker
      annotations:
        checksum/config: {{ sha256sum .Values.config }}
    spec:
      {{- include "quipu.pod" $pod | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.workers.terminationGracePeriodSeconds }}
      containers:
        - {{- include "quipu.container" $pod | nindent 10 }}
          args:
            - worker
            - --node-id=$(POD)
            - --slots={{ .Values.workers.slots }}
            - --gossip=0.0.0.0:7400
            - --advertise=$(POD_IP)
            - --seed={{ include "quipu.seed" . }}
          ports:
            - {name: gossip, containerPort: 7400, protocol: UDP}
