{{- $pod := dict "root" . "component" "worker" "values" .Values.workers -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "quipu.name" . }}-worker
  labels: {{- include "quipu.labels" . | nindent 4 }}
spec:
  {{- if eq .Values.autoscaling.mode "none" }}
  replicas: {{ toJson .Values.workers.replicas }}
  {{- end }}
  selector:
    matchLabels: {{- include "quipu.selector" . | nindent 6 }}
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels: {{- include "quipu.podLabels" $pod | nindent 8 }}
      annotations:
        {{- merge (dict "checksum/config" (.Values.config | default "" | sha256sum)) (.Values.workers.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      {{- include "quipu.pod" $pod | nindent 6 }}
      terminationGracePeriodSeconds: {{ toJson .Values.workers.terminationGracePeriodSeconds }}
      containers:
        - {{- include "quipu.container" $pod | nindent 10 }}
          args:
            - worker
            - --node-id=$(POD)
            - --slots={{ .Values.workers.slots }}
            - --gossip={{ include "quipu.anyAddress" . }}:7400
            - --advertise=$(POD_IP)
            - --seed={{ include "quipu.seed" . }}
          ports:
            - {name: gossip, containerPort: 7400, protocol: UDP}
