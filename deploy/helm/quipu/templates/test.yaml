{{- /* The pod runs where workers may, but their affinity to other pods could leave it no node. */}}
{{- $values := pick .Values.workers "nodeSelector" "tolerations" "priorityClassName" "podLabels" }}
{{- $_ := set $values "affinity" (pick (.Values.workers.affinity | default dict) "nodeAffinity") }}
{{- $pod := dict "root" . "component" "test" "values" $values }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "quipu.name" . }}-test
  labels: {{- merge (include "quipu.labels" . | fromYaml) (include "quipu.podLabels" $pod | fromYaml) | toYaml | nindent 4 }}
  annotations: {{- merge $hook (.Values.workers.podAnnotations | default dict) | toYaml | nindent 4 }}
spec:
  restartPolicy: Never
  {{- include "quipu.pod" $pod | nindent 2 }}
  containers:
    - {{- include "quipu.container" $pod | nindent 6 }}
      args:
        - sweep
        - x * x
        - --over=x=0:1000
        - --reduce=sum
