{{/* Takes a prefix and settings. `--set` makes a table of each part of a name with dots. */}}
{{- define "quipu.settings" }}
{{- range $part, $value := last . }}
{{- $name := print (first $) $part }}
{{- if kindIs "map" $value }}{{ include "quipu.settings" (list (print $name ".") $value) }}
{{- else if not (kindIs "invalid" $value) }}
retry cluster set {{ include "quipu.word" $name }}={{ include "quipu.word" $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quipu.setUp" -}}
retry() { for _ in $(seq 300); do quipu ${LOGIN:-} "$@" && return; sleep 2; done; return 1; }
{{- if .Release.IsInstall }}
retry cluster init
{{- end }}
{{- include "quipu.settings" (list "" .Values.settings) }}
{{- if .Values.sql.replicas }}
retry cluster set sql.address={{ .Release.Name }}-sql.{{ .Release.Namespace }}.svc:5433
{{- end }}
{{- with .Values.store.url }}
retry backup enable {{ include "quipu.word" . }}
{{- end }}
{{- end }}

{{- define "quipu.scaleDown" -}}
nodes=$(quipu ${LOGIN:-} node ls) || { echo "unless you lower replicas, use --no-hooks"; exit 1; }
last=$(echo "$nodes" | awk 'NR > 1 && $1 + 0 > {{ .Values.replicas }} && $2 != "removed" { print $1 }')
[ -z "$last" ] || [ {{ .Values.replicas }} -ge 3 ] || { echo "keep at least 3 replicas"; exit 1; }
for node in $last; do quipu ${LOGIN:-} node remove --no-wait "$node"; done
for node in $last; do quipu ${LOGIN:-} node remove --within 86400 "$node"; done
{{- end }}

{{- $pod := include "quipu.script" (list . (include "quipu.setUp" .)) }}
# Forms the cluster at the installation, and applies its settings. It is no hook, because
# `helm install --wait` runs those only after the pods are ready.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job can't be changed.
  name: {{ .Release.Name }}-setup-{{ sha256sum $pod | trunc 8 }}
  labels: {{- include "quipu.labels" (list . "job") | nindent 4 }}
spec:
  template: {{- $pod | nindent 4 }}
---
# Moves all replicas off the nodes beyond `replicas`, before their pods are deleted.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-scale-down
  labels: {{- include "quipu.labels" (list . "job") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  template: {{- include "quipu.script" (list . (include "quipu.scaleDown" .)) | nindent 4 }}
