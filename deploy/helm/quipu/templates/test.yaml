{{- /* The pod runs where workers may, but their affinity to other pods could leave it no node. */}}
{{- $values := pick .Values.workers "nodeSelector" "tolerations" "priorityClassName" "podLabels" }}
{{- $_ := set $values "affinity" (pick (.Values.workers.affinity | default dict) "nodeAffinity") }}
{{- /* A ResourceQuota refuses a pod without these, and no node may have the capacity for another worker's. */}}
{{- $size := dict "cpu" "200m" "memory" "512Mi" }}
{{- $_ := set $values "resources" (dict "requests" $size "limits" $size) }}
{{- /* The CA may be in one of the masters' volumes. */}}
{{- $masters := .Values.masters }}
{{- range $mount := $masters.volumeMounts }}
  {{- $hasCa := hasPrefix (print (clean $mount.mountPath) "/") (print $masters.tlsCaFile "/") }}
  {{- range $masters.volumes }}
    {{- if and $hasCa (eq .name $mount.name) }}
      {{- $values = merge (dict "volumes" (list .) "volumeMounts" (list $mount)) $values }}
    {{- end }}
  {{- end }}
{{- end }}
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
