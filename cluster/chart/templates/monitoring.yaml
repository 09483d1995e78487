{{- define "quipu.scrapeByTls" }}
      scheme: https
      tlsConfig:
        serverName: {{ .Release.Name }}-0.{{ include "quipu.domain" . }}
        ca: { secret: { name: {{ .Values.tls.secret | quote }}, key: ca.crt } }
{{- end }}

{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels: {{- include "quipu.labels" (list . "node") | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      relabelings: [{ targetLabel: job, replacement: quipu }]
      {{- if .Values.tls.secret }}{{ include "quipu.scrapeByTls" . }}{{ end }}
    - port: api
      path: /v1/metrics
      relabelings:
        - { sourceLabels: [__meta_kubernetes_pod_name], regex: ".*-[012]", action: keep }
        - { targetLabel: job, replacement: quipu-cluster }
      {{- if .Values.tls.secret }}{{ include "quipu.scrapeByTls" . }}
      authorization:
        credentials:
          name: {{ required "with TLS, set monitoring.tokenSecret" .Values.monitoring.tokenSecret }}
          key: token
      {{- end }}
{{- range $name := list "alerts" "cluster-alerts" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  labels: {{ toJson $.Values.monitoring.labels }}
spec: {{ $.Files.Get (printf "files/%s.yaml" $name) | fromYaml | toJson }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-dashboard
  labels: { grafana_dashboard: "1" }
data:
  quipu.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
