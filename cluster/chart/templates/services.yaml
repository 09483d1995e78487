{{- $labels := include "quipu.labels" (list . "node") }}
# Gives each pod a name that stays.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports: [{ name: grpc, port: 9400 }]
---
# For clients, which learn the names of the pods from it.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-client
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    - { name: grpc, port: 9400 }
    - { name: kafka, port: 9092 }
    - { name: api, port: 9600 }
{{- if .Values.external.httpOrigins }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-http
  labels: {{- $labels | nindent 4 }}
  annotations: {{ toJson .Values.external.annotations | replace "{pod}" .Release.Name }}
spec:
  type: {{ .Values.external.type }}
  selector: {{- $labels | nindent 4 }}
  ports: [{ name: api, port: {{ if .Values.tls.secret }}443{{ else }}80{{ end }}, targetPort: api }]
{{- end }}
{{- range $index := until (ternary 0 (int .Values.replicas) (empty .Values.external.kafkaHost)) }}
{{- $pod := printf "%s-%d" $.Release.Name $index }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-kafka
  labels: {{- $labels | nindent 4 }}
  annotations: {{ toJson $.Values.external.annotations | replace "{pod}" $pod }}
spec:
  type: {{ $.Values.external.type }}
  # A node can lead partitions before all its replicas have caught up.
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: {{ $pod }} }
  ports: [{ name: kafka, port: 9093 }]
{{- end }}
