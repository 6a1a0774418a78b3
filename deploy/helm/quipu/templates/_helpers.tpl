{{/*
`helm upgrade --reuse-values` ignores values.yaml, so every template must also render without the values that were added
after chart 0.1.0.
*/}}

{{/* A valid name of a Service, short enough that the name of a worker's pod is a valid node ID. */}}
{{- define "quipu.name" -}}
{{- $name := ternary .Release.Name (printf "%s-quipu" .Release.Name) (contains "quipu" .Release.Name) -}}
{{- ternary $name (printf "quipu-%s" (sha256sum .Release.Name | trunc 10)) (regexMatch "^[a-z][a-z0-9-]{0,35}$" $name) -}}
{{- end }}

{{- define "quipu.host" -}}
{{ include "quipu.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* A name for which the masters' HTTP certificate is valid. */}}
{{- define "quipu.tlsName" -}}
{{ and .Values.masters.tlsSecret .Values.masters.tlsName | default (include "quipu.host" .) }}
{{- end }}

{{- define "quipu.anyAddress" -}}
{{ ternary "[::]" "0.0.0.0" (eq (toString .Values.ipFamily) "IPv6") }}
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
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}
{{- end }}

{{/* An object of the release's namespace as JSON; empty if the chart is only rendered. Takes `root`, `api`, `kind`, `name`. */}}
{{- define "quipu.live" -}}
{{ lookup .api .kind .root.Release.Namespace .name | toJson }}
{{- end }}

{{- define "quipu.serviceAccount" -}}
{{- $account := .Values.serviceAccount | default dict -}}
{{ $account.name | default (and $account.create (include "quipu.name" .)) | default "" }}
{{- end }}

{{- define "quipu.readerSecret" -}}
{{ required "readerSecret must name a Secret with a token; see docs/KUBERNETES.md" .Values.readerSecret | quote }}
{{- end }}

{{/* A pod's labels. Takes `root`, `component` and its `values`. */}}
{{- define "quipu.podLabels" -}}
{{- $own := set (include "quipu.selector" .root | fromYaml) "app.kubernetes.io/component" .component }}
{{- range $key, $_ := .values.podLabels }}
{{- if hasKey $own $key }}
{{- fail (printf "podLabels must not set %s, by which the chart selects its pods" $key) }}
{{- end }}
{{- end }}
{{- merge $own (.values.podLabels | default dict) | toYaml }}
{{- end }}

{{- define "quipu.podSecurityContext" -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not .Values.platformAssignsIds }}
{{- $context = merge $context (dict "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532) }}
{{- end }}
{{- range $key, $value := .Values.podSecurityContext }}
{{- $_ := set $context $key $value }}
{{- end }}
{{- toJson $context }}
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
{{- with include "quipu.serviceAccount" .root }}
serviceAccountName: {{ quote . }}
{{- end }}
securityContext: {{ include "quipu.podSecurityContext" .root }}
{{- range $key, $value := pick .values "affinity" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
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

{{/*
The environment of commands that are run in a pod. A master's commands go to that master, because the Service has no
endpoints without a quorum.
*/}}
{{- define "quipu.clientEnv" -}}
{{- $masters := .root.Values.masters }}
{{- $host := include "quipu.host" .root }}
{{- if eq .component "master" }}
{{- $host = ternary "localhost" (include "quipu.tlsName" .root) (empty $masters.tlsSecret) }}
{{- end }}
{{- $env := dict "QUIPU_CLUSTER" (printf "https://%s:7402" $host) }}
{{- if and $masters.tlsSecret (ne .component "worker") }}
{{- $_ := set $env "QUIPU_CA_FILE" ($masters.tlsCaFile | default "/tls/ca.crt") }}
{{- end }}
{{- /* Server-side apply refuses a name that is listed twice. */}}
{{- range .values.env }}
{{- $_ := unset $env .name }}
{{- end }}
{{- toJson $env }}
{{- end }}

{{/* The container's settings that all components share. */}}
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
  {{- range $name, $value := include "quipu.clientEnv" . | fromJson }}
  - {name: {{ $name }}, value: {{ quote $value }}}
  {{- end }}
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
