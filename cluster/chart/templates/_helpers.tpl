{{/* The labels of a component. Takes the context and the component's name. */}}
{{- define "quipu.labels" -}}
app.kubernetes.io/name: quipu
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . | quote }}
{{- end }}

{{- define "quipu.image" -}}
{{ required "set `image`; see docs/operating/kubernetes.md" .Values.image | quote }}
{{- end }}

{{- define "quipu.domain" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The first nodes. Further ones are left out, so that adding them restarts no pod. */}}
{{- define "quipu.nodes" -}}
{{- range $pod := until (int (min 3 .Values.replicas)) -}}
{{ if $pod }},{{ end }}{{ $.Release.Name }}-{{ $pod }}.{{ include "quipu.domain" $ }}:9400
{{- end -}}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "quipu.pod" -}}
# Services would add variables that begin with QUIPUD_, which quipud refuses.
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "quipu.container" -}}
image: {{ include "quipu.image" . }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The variables by which a client finds the cluster, and trusts it. */}}
{{- define "quipu.clientEnv" -}}
- { name: QUIPU_NODES, value: {{ include "quipu.nodes" . | quote }} }
{{- if .Values.tls.secret }}
- { name: QUIPU_TLS_AUTHORITY, value: /etc/quipu/tls/ca.crt }
{{- end }}
{{- end }}

{{/* A volume with the authority, but without the nodes' key. */}}
{{- define "quipu.authority" -}}
- name: tls
  secret:
    secretName: {{ .Values.tls.secret | quote }}
    items: [{ key: ca.crt, path: ca.crt }]
{{- end }}

{{/* The pod of a Job, in which `quipu` may do everything. Takes the context and a script. */}}
{{- define "quipu.script" -}}
{{- $root := first . -}}
metadata:
  labels: {{- include "quipu.labels" (list $root "job") | nindent 4 }}
spec:
  {{- include "quipu.pod" $root | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: quipu
      {{- include "quipu.container" $root | nindent 6 }}
      command: [sh, -euc, {{ last . | quote }}]
      env: {{- include "quipu.clientEnv" $root | nindent 8 }}
      {{- if $root.Values.tls.secret }}
        - { name: LOGIN, value: --tls-certificate=/etc/quipu/tls/tls.crt }
      volumeMounts: [{ name: tls, mountPath: /etc/quipu/tls }]
  volumes: [{ name: tls, secret: { secretName: {{ $root.Values.tls.secret | quote }} } }]
      {{- end }}
{{- end }}

{{/* A value as text. Helm reads a large number as a float, and would print its exponent. */}}
{{- define "quipu.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/* A value as one word of the shell. Kubernetes takes $$ for $. */}}
{{- define "quipu.word" -}}
'{{ include "quipu.text" . | replace "'" "'\\''" | replace "$" "$$" }}'
{{- end }}
