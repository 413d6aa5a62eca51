# Valkey servers. Servers find them by the SRV records of a headless Service, and place blocks by the
# pods' names. So a pod that gets another address keeps its share of the blocks.
# Valkey takes the password only at its start, and only one: keep a single line in store-password.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvasir-stores
data:
  url: dnssrv+redis://_resp._tcp.kvasir-valkey
  responses: postgresql://kvasir@kvasir-postgres/kvasir,15G
---
apiVersion: v1
kind: Service
metadata:
  name: kvasir-valkey
spec:
  clusterIP: None
  # A pod that restarts stays in the list, so that no block changes its owner.
  publishNotReadyAddresses: true
  selector: {app: kvasir-valkey}
  ports:
    - {name: resp, port: 6379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvasir-valkey
spec:
  serviceName: kvasir-valkey
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: kvasir-valkey}
  template:
    metadata:
      labels: {app: kvasir-valkey}
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables such as KVASIR_PORT, which Kvasir reads as options.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: kvasir-valkey}
      containers:
        - name: valkey
          image: docker.io/valkey/valkey:9
          command: [valkey-server]
          args: [--port, "6379", --requirepass, $(PASSWORD), --maxmemory, 4gb, --maxmemory-policy, allkeys-lru, --save, ""]
          env:
            - name: PASSWORD
              valueFrom:
                secretKeyRef: {name: kvasir, key: store-password}
          ports:
            - {name: resp, containerPort: 6379}
          readinessProbe:
            tcpSocket: {port: resp}
            periodSeconds: 5
          livenessProbe:
            tcpSocket: {port: resp}
          resources:
            requests: {cpu: "1", memory: 5Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvasir-valkey
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: kvasir-valkey}
