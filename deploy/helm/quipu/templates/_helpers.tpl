{{/* A valid name of a Service, short enough that the name of a worker's pod is a valid node ID. */}}
{{- define "quipu.name" -}}
{{- $name := ternary .Release.Name (printf "%s-quipu" .Release.Name) (contains "quipu" .Release.Name) -}}
{{- ternary $name (printf "quipu-%s" (sha256sum .Release.Name | trunc 10)) (regexMatch "^[a-z][a-z0-9-]{0,35}$" $name) -}}
{{- end }}

{{- define "quipu.host" -}}
{{ include "quipu.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "quipu.seed" -}}
{{ include "quipu.name" . }}-masters.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}.:7400
{{- end }}

{{- define "quipu.selector" -}}
app.kubernetes.io/name: quipu
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quipu.labels" -}}
{{ include "quipu.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "quipu.readerSecret" -}}
{{ required "readerSecret must name a Secret with a token; see docs/KUBERNETES.md" .Values.readerSecret | quote }}
{{- end }}

{{/* The pod's settings that all components share. Takes `root`, `component` and its `values`. */}}
{{- define "quipu.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
nodeSelector: {{ toJson .values.nodeSelector }}
tolerations: {{ toJson .values.tolerations }}
topologySpreadConstraints:
  {{- range .root.Values.topologySpread.keys }}
  - topologyKey: {{ . }}
    maxSkew: 1
    whenUnsatisfiable: {{ $.root.Values.topologySpread.whenUnsatisfiable }}
    labelSelector:
      matchLabels:
        {{- include "quipu.selector" $.root | nindent 8 }}
        app.kubernetes.io/component: {{ $.component }}
  {{- end }}
volumes:
  - name: secret
    secret:
      secretName: {{ .root.Values.existingSecret | default (include "quipu.name" .root) | quote }}
      defaultMode: 0440
  - name: config
    configMap:
      name: {{ include "quipu.name" .root }}
  - name: tmp
    emptyDir: {}
  {{- if and .root.Values.masters.tlsSecret (ne .component "worker") }}
  - name: tls
    secret:
      secretName: {{ quote .root.Values.masters.tlsSecret }}
      defaultMode: 0440
  {{- end }}
  {{- range .values.volumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* The same for its container. */}}
{{- define "quipu.container" -}}
name: quipu
image: {{ .root.Values.image.repository }}:{{ .root.Values.image.tag | default .root.Chart.AppVersion }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- range $key, $value := pick .values "resources" "startupProbe" "livenessProbe" "readinessProbe" }}
{{ $key }}: {{ toJson $value }}
{{- end }}
env:
  - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
  - {name: QUIPU_SECRET_FILE, value: /secret/secret}
  # For commands that are run in the pod.
  - {name: QUIPU_CLUSTER, value: "https://{{ include "quipu.host" .root }}:7402"}
  {{- range .values.env }}
  - {{ toJson . }}
  {{- end }}
volumeMounts:
  - {name: secret, mountPath: /secret, readOnly: true}
  - {name: config, mountPath: /etc/quipu, readOnly: true}
  - {name: tmp, mountPath: /tmp}
  {{- if eq .component "master" }}
  - {name: data, mountPath: /data}
  {{- end }}
  {{- if and .root.Values.masters.tlsSecret (ne .component "worker") }}
  - {name: tls, mountPath: /tls, readOnly: true}
  {{- end }}
  {{- range .values.volumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
