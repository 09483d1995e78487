{{- $labels := include "quipu.labels" (list . "node") }}
{{- $closed := and .Values.tls.secret (eq .Values.tls.security "closed") }}
{{- $scheme := ternary "HTTPS" "HTTP" (not (empty $closed)) }}
{{- $host := printf "$(POD).%s" (include "quipu.domain" .) }}
{{- $config := dict "listen" "0.0.0.0:9400" "advertise" (printf "%s:9400" $host) }}
{{- $_ := set $config "join" (include "quipu.nodes" .) }}
{{- $_ = merge $config (dict "http-listen" "0.0.0.0:9500" "api-listen" "0.0.0.0:9600") }}
{{- $_ = merge $config (dict "data-dir" "/var/lib/quipu/data" "log-format" "json") }}
{{- $listen := "0.0.0.0:9092" }}
{{- $advertise := printf "%s:9092" $host }}
{{- with .Values.external.kafkaHost }}
{{- if not (contains "{pod}" .) }}{{ fail "external.kafkaHost needs {pod}" }}{{ end }}
{{- $listen = print $listen ",0.0.0.0:9093" }}
{{- $advertise = printf "%s,%s:9093" $advertise (replace "{pod}" "$(POD)" .) }}
{{- end }}
{{- $_ = merge $config (dict "kafka-listen" $listen "kafka-advertise" $advertise) }}
{{- with .Values.external.httpOrigins }}{{ $_ = set $config "api-origins" (join "," .) }}{{ end }}
{{- if .Values.tls.secret }}
{{- $_ = set $config "security" .Values.tls.security }}
{{- range $name, $file := dict "authority" "ca.crt" "certificate" "tls.crt" "key" "tls.key" }}
{{- $_ = set $config (print "tls-" $name) (print "/etc/quipu/tls/" $file) }}
{{- end }}
{{- end }}
{{- /* As an annotation, a change of the issuers restarts the nodes. */}}
{{- $annotations := deepCopy .Values.podAnnotations }}
{{- with .Values.oidcIssuers }}
{{- if not $.Values.tls.secret }}{{ fail "oidcIssuers needs tls.secret" }}{{ end }}
{{- $_ = set $annotations "quipu/oidc-issuers" . }}
{{- $_ = set $config "oidc-issuers" "/etc/quipu/oidc/issuers.toml" }}
{{- end }}
{{- /* Kubernetes would never schedule the new pods, or refuse the change without a remedy. */}}
{{- with (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name).spec }}
{{- if and $.Values.shareWorkers .template.spec.affinity (gt (int $.Values.replicas) (int .replicas)) }}
{{- fail "the running pods don't share their workers: set shareWorkers first, and then replicas" }}
{{- end }}
{{- $size := (first .volumeClaimTemplates).spec.resources.requests.storage }}
{{- $unit := regexReplaceAll "[0-9]" $size "" }}
{{- $wanted := toString $.Values.storage.size }}
{{- /* Kubernetes may have rewritten the size in another unit, such as 1024Gi as 1Ti. */}}
{{- if and (ne $size $wanted) (eq $unit (regexReplaceAll "[0-9]" $wanted "")) }}
{{- fail (printf "the volumes have %s: see \"enlarge volumes\" in docs/operating/kubernetes.md" $size) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas }}
  # Started one by one, the nodes would wait for a majority for ever.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations: {{ toJson $annotations }}
    spec:
      {{- include "quipu.pod" . | nindent 6 }}
      serviceAccountName: {{ .Values.serviceAccountName | quote }}
      terminationGracePeriodSeconds: {{ add .Values.stopDelaySeconds 30 }}
      {{- if .Values.spreadOverZones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      {{- end }}
      {{- if not .Values.shareWorkers }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- $labels | nindent 18 }}
      {{- end }}
      containers:
        - name: quipud
          {{- include "quipu.container" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              [ -n "$ZONE" ] || echo "this pod has no label of its zone, so the node has no rack"
              export QUIPUD_NODE_ID=$((${POD##*-} + 1)) QUIPUD_RACK="${QUIPUD_RACK:-${ZONE:-none}}"
              exec quipud
          {{- with .Values.store.secret }}
          envFrom: [{ secretRef: { name: {{ quote . }} } }]
          {{- end }}
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
            {{- include "quipu.clientEnv" . | nindent 12 }}
            {{- range $name, $value := mergeOverwrite $config .Values.config }}
            {{- if not (kindIs "invalid" $value) }}
            - name: QUIPUD_{{ $name | upper | replace "-" "_" }}
              value: {{ include "quipu.text" $value | quote }}
            {{- end }}
            {{- end }}
          ports:
            - { name: grpc, containerPort: 9400 }
            - { name: kafka, containerPort: 9092 }
            - { name: api, containerPort: 9600 }
            - { name: metrics, containerPort: 9500 }
          # A node answers here even while it recovers.
          livenessProbe:
            httpGet: { path: /healthz, port: metrics, scheme: {{ $scheme }} }
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready means caught up, so that the next pod may be stopped.
          readinessProbe:
            httpGet: { path: /readyz, port: metrics, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 5
          # Unlike minReadySeconds, this also holds for a drain, and from one upgrade to the next.
          lifecycle:
            preStop:
              exec: { command: [sh, -c, "sleep {{ int .Values.stopDelaySeconds }}"] }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/quipu }
      {{- with .Values.tls.secret }}
            - { name: tls, mountPath: /etc/quipu/tls }
            {{- if $.Values.oidcIssuers }}
            - { name: oidc, mountPath: /etc/quipu/oidc }
            {{- end }}
      volumes:
        - { name: tls, secret: { secretName: {{ quote . }} } }
        {{- if $.Values.oidcIssuers }}
        - name: oidc
          downwardAPI:
            items:
              - path: issuers.toml
                fieldRef: { fieldPath: "metadata.annotations['quipu/oidc-issuers']" }
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size | quote }} }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
