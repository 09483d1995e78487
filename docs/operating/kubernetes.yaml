# Three nodes on Kubernetes: `kubectl apply -n NAMESPACE -f kubernetes.yaml`, after the three things
# marked CHANGE. See docs/operating/running.md.

# Gives each pod a name that stays: quipu-0.quipu, quipu-1.quipu, quipu-2.quipu.
apiVersion: v1
kind: Service
metadata:
  name: quipu
  labels: { app: quipu }
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: { app: quipu }
  ports:
    - { name: grpc, port: 9400 }
    - { name: http, port: 9500 }
---
# For clients: QUIPU_NODES=quipu-client:9400. They learn the names of the pods from it.
apiVersion: v1
kind: Service
metadata:
  name: quipu-client
  labels: { app: quipu }
spec:
  selector: { app: quipu }
  ports:
    - { name: grpc, port: 9400 }
---
# Of three nodes, one at a time may be drained away.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quipu
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: quipu }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quipu
  labels: { app: quipu }
spec:
  serviceName: quipu
  replicas: 3
  # Started one by one, they would wait for a majority for ever.
  podManagementPolicy: Parallel
  # A rolling update gives each pod this time to catch up.
  minReadySeconds: 30
  selector:
    matchLabels: { app: quipu }
  template:
    metadata:
      labels: { app: quipu }
    spec:
      # Services would add variables such as QUIPUD_PORT, which quipud refuses.
      enableServiceLinks: false
      # The node stops within 10 s of SIGTERM.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: quipu }
      containers:
        - name: quipud
          image: registry.example/quipud:0.4.0 # CHANGE: built from docs/operating/Containerfile
          # Nodes count from 1, pods from 0.
          command: [sh, -c, 'export QUIPUD_NODE_ID=$((${POD##*-} + 1)); exec quipud']
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: QUIPUD_LISTEN, value: "0.0.0.0:9400" }
            - { name: QUIPUD_ADVERTISE, value: "$(POD).quipu.$(NAMESPACE).svc:9400" }
            - { name: QUIPUD_HTTP_LISTEN, value: "0.0.0.0:9500" }
            - { name: QUIPUD_JOIN, value: "quipu-0.quipu:9400,quipu-1.quipu:9400,quipu-2.quipu:9400" }
            - { name: QUIPUD_DATA_DIR, value: /var/lib/quipu/data }
            - { name: QUIPUD_LOG_FORMAT, value: json }
          ports:
            - { name: grpc, containerPort: 9400 }
            - { name: http, containerPort: 9500 }
          # A node answers here even while it recovers.
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quipu }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: fast-ssd # CHANGE: a disk of one machine, no network file system
        resources:
          requests:
            storage: 100Gi # CHANGE: docs/operating/planning.md
---
# Forms the cluster, once. Repeated, it changes nothing.
apiVersion: batch/v1
kind: Job
metadata:
  name: quipu-init
spec:
  backoffLimit: 20
  template:
    spec:
      restartPolicy: OnFailure
      enableServiceLinks: false
      containers:
        - name: init
          image: registry.example/quipud:0.4.0 # CHANGE: as above
          command: [quipu, cluster, init]
          env:
            - { name: QUIPU_NODES, value: "quipu-0.quipu:9400,quipu-1.quipu:9400,quipu-2.quipu:9400" }
