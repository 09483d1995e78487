{{- range $name, $rules := .Values.rules }}
{{- $labels := include "quipu.labels" (list $ (print "rules-" $name)) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-rules-{{ $name }}
  labels: {{- $labels | nindent 4 }}
data:
  rules.toml: {{ required (printf "set rules.%s.file" $name) $rules.file | toJson }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $.Release.Name }}-rules-{{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ dig "replicas" 2 $rules }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations: { checksum/rules: {{ sha256sum $rules.file | quote }} }
    spec:
      {{- include "quipu.pod" $ | nindent 6 }}
      containers:
        - name: runner
          {{- include "quipu.container" $ | nindent 10 }}
          command: [quipu, run, /etc/quipu/rules/rules.toml]
          resources: {{ toJson ($rules.resources | default dict) }}
          {{- with $rules.secret }}
          envFrom: [{ secretRef: { name: {{ quote . }} } }]
          {{- end }}
          env: {{- include "quipu.clientEnv" $ | nindent 12 }}
          volumeMounts:
            - { name: rules, mountPath: /etc/quipu/rules }
            {{- if $.Values.tls.secret }}
            - { name: tls, mountPath: /etc/quipu/tls }
            {{- end }}
      volumes:
        - { name: rules, configMap: { name: {{ $.Release.Name }}-rules-{{ $name }} } }
        {{- if $.Values.tls.secret }}
        {{- include "quipu.authority" $ | nindent 8 }}
        {{- end }}
{{- end }}
