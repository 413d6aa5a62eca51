# The servers. The DNS name kvasir-servers has the addresses of those that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kvasir-servers
spec:
  clusterIP: None
  selector: {app: kvasir-server}
  ports:
    - {name: http, port: 8080}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvasir-server
spec:
  serviceName: kvasir-servers
  podManagementPolicy: Parallel
  replicas: 3
  selector:
    matchLabels: {app: kvasir-server}
  template:
    metadata:
      labels: {app: kvasir-server}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8081"}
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
            matchLabels: {app: kvasir-server}
      terminationGracePeriodSeconds: 135
      containers:
        - name: server
          image: your-kvasir-image
          command: [kvasir, serve]
          args:
            - $(MODEL)
            - "--host=::"
            - --port=8080
            - --metrics-port=8081
            - --api-key-file=/secret/api-key
            - --store-password-file=/secret/store-password
            - --store-key=/secret/store-key
            - --threads=2
            - --kv-memory=1G
            - --kv-disk=off
            - --kv-remote=$(STORES)
            - --copies=2
            - --drain-timeout=120
          env:
            # OWNER/REPO on Hugging Face, a URL, or the path of a model in a volume that you add.
            - {name: MODEL, value: HuggingFaceTB/SmolLM2-135M-Instruct}
            - {name: XDG_CACHE_HOME, value: /cache}
            - {name: XDG_STATE_HOME, value: /state}
            - name: STORES
              valueFrom:
                configMapKeyRef: {name: kvasir-stores, key: url}
            - name: KVASIR_RESPONSES
              valueFrom:
                configMapKeyRef: {name: kvasir-stores, key: responses}
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: kvasir, key: postgres-password}
          envFrom:
            - secretRef: {name: kvasir-bucket, optional: true}  # Only for bucket.yaml.
          ports:
            - {name: http, containerPort: 8080}
            - {name: metrics, containerPort: 8081}
          # Half an hour to download and load the model.
          startupProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 5
            failureThreshold: 360
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /version, port: http}
            timeoutSeconds: 5
          resources:
            requests: {cpu: "2", memory: 3Gi}
            # Without a limit, the server plans with the memory of the whole machine.
            limits: {memory: 3Gi}
          volumeMounts:
            - {name: cache, mountPath: /cache}
            - {name: state, mountPath: /state}
            - {name: scratch, mountPath: /tmp}
            - {name: secret, mountPath: /secret, readOnly: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: cache
          emptyDir: {}
        # A library's converters write here.
        - name: scratch
          emptyDir: {}
        # As files, so that changes apply without a restart.
        - name: secret
          secret:
            secretName: kvasir
  # Erasures that a store has not confirmed wait here, and must outlast the pod.
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvasir-server
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: kvasir-server}
