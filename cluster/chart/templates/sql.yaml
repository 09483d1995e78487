{{- if .Values.sql.replicas }}
{{- $labels := include "quipu.labels" (list . "sql") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-sql
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ .Values.sql.replicas }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "quipu.pod" . | nindent 6 }}
      serviceAccountName: {{ .Values.sql.serviceAccountName | quote }}
      containers:
        - name: sql
          {{- include "quipu.container" . | nindent 10 }}
          command: [quipu-sql, serve, --listen, "0.0.0.0:5433"]
          readinessProbe: { tcpSocket: { port: 5433 } }
          resources: {{ toJson .Values.sql.resources }}
          {{- with .Values.sql.secret }}
          envFrom: [{ secretRef: { name: {{ quote . }} } }]
          {{- end }}
          env: {{- include "quipu.clientEnv" . | nindent 12 }}
      {{- if .Values.tls.secret }}
            - { name: QUIPU_SQL_TLS_CERTIFICATE, value: /etc/quipu/sql/tls.crt }
            - { name: QUIPU_SQL_TLS_KEY, value: /etc/quipu/sql/tls.key }
          volumeMounts:
            - { name: tls, mountPath: /etc/quipu/tls }
            - { name: sql, mountPath: /etc/quipu/sql }
      volumes:
        {{- include "quipu.authority" . | nindent 8 }}
        - name: sql
          secret:
            secretName: {{ required "with TLS, set sql.tlsSecret" .Values.sql.tlsSecret | quote }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-sql
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- $labels | nindent 4 }}
  ports: [{ name: sql, port: 5433 }]
{{- end }}
