# For clients, and for workers that use --master.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quipu.name" . }}
  labels: {{- include "quipu.labels" . | nindent 4 }}
    app.kubernetes.io/component: api
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "quipu.selector" . | nindent 4 }}
    app.kubernetes.io/component: master
  ports:
    - {name: https, port: 7402}
    - {name: rpc, port: 7401}
---
# The gossip seed. Masters must find each other before any is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quipu.name" . }}-masters
  labels: {{- include "quipu.labels" . | nindent 4 }}
    app.kubernetes.io/component: master
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quipu.selector" . | nindent 4 }}
    app.kubernetes.io/component: master
  ports:
    - {name: gossip, port: 7400, protocol: UDP}
    - {name: https, port: 7402}
