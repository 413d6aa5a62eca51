# Storage nodes. Servers find them by the SRV records of a headless Service, and place blocks by the
# pods' names. So a pod that gets another address keeps its share of the blocks.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvasir-stores
data:
  url: dnssrv+node://_resp._tcp.kvasir-node
  responses: postgresql://kvasir@kvasir-postgres/kvasir,15G
---
apiVersion: v1
kind: Service
metadata:
  name: kvasir-node
spec:
  clusterIP: None
  # A pod that restarts stays in the list, so that no block changes its owner.
  publishNotReadyAddresses: true
  selector: {app: kvasir-node}
  ports:
    - {name: resp, port: 7400}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvasir-node
spec:
  serviceName: kvasir-node
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: kvasir-node}
  template:
    metadata:
      labels: {app: kvasir-node}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7401"}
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
            matchLabels: {app: kvasir-node}
      containers:
        - name: node
          image: your-kvasir-image
          command: [kvasir, store]
          args:
            - "--listen=[::]:7400"
            - --metrics-port=7401
            - --memory=1G
            - --disk=/data/kv,40G
            - --store-password-file=/secret/store-password
          ports:
            - {name: resp, containerPort: 7400}
            - {name: metrics, containerPort: 7401}
          startupProbe:
            tcpSocket: {port: resp}
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /health, port: metrics}
            periodSeconds: 5
          livenessProbe:
            tcpSocket: {port: resp}
          resources:
            requests: {cpu: "1", memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        # As files, so that changes apply without a restart.
        - name: secret
          secret:
            secretName: kvasir
            items: [{key: store-password, path: store-password}]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvasir-node
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: kvasir-node}
