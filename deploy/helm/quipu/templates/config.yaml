apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quipu.name" . }}
  labels: {{- include "quipu.labels" . | nindent 4 }}
data:
  quipu.toml: {{ .Values.config | default "" | quote }}
{{- if not .Values.existingSecret }}
{{- $kept := lookup "v1" "Secret" .Release.Namespace (include "quipu.name" .) }}
{{- $new := randBytes 32 | replace "+" "-" | replace "/" "_" | trimSuffix "=" | b64enc }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quipu.name" . }}
  labels: {{- include "quipu.labels" . | nindent 4 }}
  annotations:
    # Like the volumes, it outlives the release.
    helm.sh/resource-policy: keep
data:
  secret: {{ dig "data" "secret" $new $kept }}
{{- end }}
