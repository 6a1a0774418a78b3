{{- $scale := .Values.autoscaling }}
{{- if gt (int $scale.min) (int $scale.max) }}
{{- fail "autoscaling.min must be at most autoscaling.max" }}
{{- end }}
{{- if has $scale.mode (list "cpu" "backlog") }}
{{- if eq (int $scale.min) 0 }}
{{- fail "an HPA cannot scale to zero; set autoscaling.min to 1, or autoscaling.mode to keda" }}
{{- end }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ include "quipu.name" . }}-worker
  labels: {{- include "quipu.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ include "quipu.name" . }}-worker}
  minReplicas: {{ int $scale.min }}
  maxReplicas: {{ int $scale.max }}
  behavior:
    scaleDown:
      stabilizationWindowSeconds: {{ $scale.downStabilizationSeconds }}
  metrics:
    {{- if eq $scale.mode "cpu" }}
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ int $scale.cpuPercent }}}
    {{- else }}
    - type: External
      external:
        metric:
          name: quipu_workers_wanted
          selector:
            matchLabels: {{ toJson $scale.metricLabels }}
        target: {type: AverageValue, averageValue: "1"}
    {{- end }}
{{- else if eq $scale.mode "keda" }}
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: {{ include "quipu.name" . }}
  labels: {{- include "quipu.labels" . | nindent 4 }}
spec:
  secretTargetRef:
    - {parameter: token, name: {{ include "quipu.readerSecret" . }}, key: token}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ include "quipu.name" . }}-worker
  labels: {{- include "quipu.labels" . | nindent 4 }}
spec:
  scaleTargetRef:
    name: {{ include "quipu.name" . }}-worker
  minReplicaCount: {{ int $scale.min }}
  maxReplicaCount: {{ int $scale.max }}
  pollingInterval: 5
  cooldownPeriod: {{ $scale.downStabilizationSeconds }}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          stabilizationWindowSeconds: {{ $scale.downStabilizationSeconds }}
  triggers:
    - type: metrics-api
      authenticationRef:
        name: {{ include "quipu.name" . }}
      metadata:
        url: https://{{ include "quipu.host" . }}:7402/v1/scale?min={{ int $scale.min }}&max={{ int $scale.max }}
        valueLocation: wanted
        targetValue: "1"
        authMode: bearer
        unsafeSsl: {{ quote $scale.keda.unsafeSsl }}
{{- end }}
