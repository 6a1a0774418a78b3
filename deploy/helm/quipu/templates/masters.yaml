{{- define "quipu.masterSpec" -}}
{{- $root := .root }}
{{- $masters := .values }}
{{- $any := include "quipu.anyAddress" $root }}
{{- include "quipu.pod" . }}
{{- if $masters.tlsSecret }}
# Commands in the pod reach this master under a name that its certificate has.
hostAliases:
  - {ip: 127.0.0.1, hostnames: [{{ include "quipu.tlsName" $root | quote }}]}
{{- end }}
containers:
  - {{- include "quipu.container" . | nindent 4 }}
    args:
      - master
      {{- if kindIs "slice" $masters.bootstrapArgs }}
      {{- range $masters.bootstrapArgs }}
      - {{ quote . }}
      {{- end }}
      {{- else }}
      - --expect={{ $masters.replicas }}
      {{- end }}
      - --node-id=$(POD)
      # The root of a volume belongs to another user, so its mode can't be restricted.
      - --data-dir=/data/quipu
      - --http={{ $any }}
      - --rpc={{ $any }}
      - --gossip={{ $any }}
      - --peers={{ $any }}
      - --advertise=$(POD_IP)
      - --seed={{ include "quipu.seed" $root }}
      {{- $name := include "quipu.name" $root }}
      {{- $hosts := list "localhost" }}
      {{- range $service := list $name (printf "%s-masters" $name) (printf "$(POD).%s-masters" $name) }}
      {{- $qualified := printf "%s.%s" $service $root.Release.Namespace }}
      {{- $hosts = concat $hosts (list $service $qualified (printf "%s.svc" $qualified) (printf "%s.svc.%s" $qualified $root.Values.clusterDomain)) }}
      {{- end }}
      {{- range append (concat $hosts ($masters.hostNames | default list)) (include "quipu.tlsName" $root) | uniq }}
      - {{ printf "--host-name=%s" . | quote }}
      {{- end }}
      {{- if $masters.tlsSecret }}
      - --http-cert=/tls/tls.crt
      - --http-key=/tls/tls.key
      {{- end }}
    ports:
      - {name: gossip, containerPort: 7400, protocol: UDP}
      - {name: rpc, containerPort: 7401}
      - {name: https, containerPort: 7402}
      - {name: peers, containerPort: 7403}
{{- end }}

{{- $pod := dict "root" . "component" "master" "values" .Values.masters }}
{{- $spec := include "quipu.masterSpec" $pod }}
{{- $labels := include "quipu.podLabels" $pod }}
{{- $annotations := merge (dict "checksum/config" (.Values.config | default "" | sha256sum)) (.Values.masters.podAnnotations | default dict) }}
{{- $checksum := list $spec $labels $annotations | toJson | sha256sum }}
{{- $live := include "quipu.live" (dict "root" . "api" "apps/v1" "kind" "StatefulSet" "name" (printf "%s-master" (include "quipu.name" .))) | fromJson }}
{{- include "quipu.checkStorage" (dict "root" . "statefulSet" $live) }}
{{- if not .Values.masters.ignoreQuorum }}
{{- include "quipu.checkQuorum" (dict "root" . "statefulSet" $live "checksum" $checksum) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quipu.name" . }}-master
  labels: {{- include "quipu.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "quipu.name" . }}-masters
  replicas: {{ .Values.masters.replicas }}
  # No master is ready without a quorum, so they must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quipu.selector" . | nindent 6 }}
      app.kubernetes.io/component: master
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations: {{- set $annotations "checksum/pod" $checksum | toYaml | nindent 8 }}
    spec:
      {{- $spec | nindent 6 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- if kindIs "string" .Values.masters.storage.className }}
        storageClassName: {{ quote .Values.masters.storage.className }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.masters.storage.size }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quipu.name" . }}-master
  labels: {{- include "quipu.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quipu.selector" . | nindent 6 }}
      app.kubernetes.io/component: master
