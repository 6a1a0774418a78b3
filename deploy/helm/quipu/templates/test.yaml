{{- $pod := dict "root" . "component" "test" "values" (pick .Values.workers "nodeSelector" "tolerations") -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "quipu.name" . }}-test
  labels: {{- include "quipu.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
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
        {{- if .Values.masters.tlsSecret }}
        - --ca-file=/tls/ca.crt
        {{- end }}
