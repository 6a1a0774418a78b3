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
{{- if and $context.runAsNonRoot (eq (toJson $context.runAsUser) "0") }}
{{- fail "podSecurityContext.runAsUser=0 needs podSecurityContext.runAsNonRoot=false" }}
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
  {{- $own := list }}
  {{- range .values.volumes }}
  {{- $own = append $own .name }}
  {{- end }}
  {{- if not (has "tmp" $own) }}
  - name: tmp
    emptyDir: {}
  {{- end }}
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
{{- toJson $env }}
{{- end }}

{{/* The container's settings that all components share. */}}
{{- define "quipu.container" -}}
name: quipu
{{- $image := printf "%s:%s" (required "image.repository must be set" .root.Values.image.repository) (.root.Values.image.tag | default .root.Chart.AppVersion) }}
{{- if regexMatch ":[^/@]*:[^/]*$" $image }}
{{- fail (printf "%s is not a valid image; put TAG or TAG@DIGEST in image.tag, and neither in image.repository" $image) }}
{{- end }}
image: {{ quote $image }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- with .values.resources }}
resources: {{ toJson . }}
{{- end }}
{{- range $key, $probe := pick .values "startupProbe" "livenessProbe" "readinessProbe" }}
{{- /* Helm merges the default handler into a probe that has another, but a probe may have only one. */}}
{{- if gt (pick ($probe | default dict) "exec" "httpGet" "tcpSocket" "grpc" | values | compact | len) 1 }}
{{- $probe = omit $probe (ternary "httpGet" "exec" (eq $.component "master")) }}
{{- end }}
{{ $key }}: {{ toJson $probe }}
{{- end }}
env: {{- include "quipu.env" . | nindent 2 }}
volumeMounts: {{- include "quipu.volumeMounts" . | nindent 2 }}
{{- end }}

{{/* A variable of the values replaces the chart's, because server-side apply refuses a name that is listed twice. */}}
{{- define "quipu.env" -}}
{{- $env := dict "QUIPU_SECRET_FILE" (dict "value" "/secret/secret") }}
{{- range $name, $field := dict "POD" "metadata.name" "POD_IP" "status.podIP" }}
  {{- $_ := set $env $name (dict "valueFrom" (dict "fieldRef" (dict "fieldPath" $field))) }}
{{- end }}
{{- range $name, $value := include "quipu.clientEnv" . | fromJson }}
  {{- $_ := set $env $name (dict "value" $value) }}
{{- end }}
{{- range .values.env }}
  {{- $_ := unset $env .name }}
{{- end }}
{{- $entries := list }}
{{- range $name, $entry := $env }}
  {{- $entries = append $entries (set $entry "name" $name) }}
{{- end }}
{{- concat $entries (.values.env | default list) | toYaml }}
{{- end }}

{{/* The values may replace /tmp, but no other volume. A StatefulSet would silently put its claim in place of a second `data`. */}}
{{- define "quipu.volumeMounts" -}}
{{- $paths := dict "secret" "/secret" "config" "/etc/quipu" }}
{{- if eq .component "master" }}
  {{- $_ := set $paths "data" "/data" }}
{{- end }}
{{- if and .root.Values.masters.tlsSecret (ne .component "worker") }}
  {{- $_ := set $paths "tls" "/tls" }}
{{- end }}
{{- range .values.volumes }}
  {{- if hasKey $paths .name }}
    {{- fail (printf "volumes must not use the name %s, which is the chart's volume at %s" .name (get $paths .name)) }}
  {{- end }}
{{- end }}
{{- $mounts := list (dict "name" "tmp" "mountPath" "/tmp") }}
{{- range .values.volumeMounts }}
  {{- if has (clean .mountPath) (values $paths) }}
    {{- fail (printf "volumeMounts must not use the path %s, where the chart mounts a volume" .mountPath) }}
  {{- else if eq (clean .mountPath) "/tmp" }}
    {{- $mounts = list }}
  {{- end }}
{{- end }}
{{- range $name, $path := $paths }}
  {{- $mount := dict "name" $name "mountPath" $path }}
  {{- $mounts = append $mounts (ternary $mount (merge (dict "readOnly" true) $mount) (eq $name "data")) }}
{{- end }}
{{- concat $mounts (.values.volumeMounts | default list) | toYaml }}
{{- end }}
