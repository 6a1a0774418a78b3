{{- $pod := dict "root" . "component" "master" "values" .Values.masters -}}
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
      labels: {{- include "quipu.selector" . | nindent 8 }}
        app.kubernetes.io/component: master
      annotations:
        checksum/config: {{ sha256sum .Values.config }}
    spec:
      {{- include "quipu.pod" $pod | nindent 6 }}
      containers:
        - {{- include "quipu.container" $pod | nindent 10 }}
          args:
            - master
            {{- if kindIs "slice" .Values.masters.bootstrapArgs }}
            {{- range .Values.masters.bootstrapArgs }}
            - {{ quote . }}
            {{- end }}
            {{- else }}
            - --expect={{ .Values.masters.replicas }}
            {{- end }}
            - --node-id=$(POD)
            # The root of a volume belongs to another user, so its mode can't be restricted.
            - --data-dir=/data/quipu
            - --http=0.0.0.0
            - --rpc=0.0.0.0
            - --gossip=0.0.0.0
            - --peers=0.0.0.0
            - --advertise=$(POD_IP)
            - --seed={{ include "quipu.seed" . }}
            {{- $name := include "quipu.name" . }}
            {{- $host := include "quipu.host" . }}
            {{- $own := list "localhost" $name (printf "%s.%s" $name .Release.Namespace) $host (printf "%s.%s" $host .Values.clusterDomain) }}
            {{- range concat $own .Values.masters.hostNames }}
            - {{ printf "--host-name=%s" . | quote }}
            {{- end }}
            {{- if .Values.masters.tlsSecret }}
            - --http-cert=/tls/tls.crt
            - --http-key=/tls/tls.key
            {{- end }}
          ports:
            - {name: gossip, containerPort: 7400, protocol: UDP}
            - {name: rpc, containerPort: 7401}
            - {name: https, containerPort: 7402}
            - {name: peers, containerPort: 7403}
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
