# One model on three pods: a server and two stages (docs/guides/STAGES.md). It needs only the secret of
# docs/ROUTING.md#kubernetes. Name your image below, and run: kubectl apply -f packaging/kubernetes/stages.yaml
# Clients use http://kvasir-pipeline:8080.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvasir-pipeline
data:
  KVASIR_MODEL: HuggingFaceTB/SmolLM3-3B
  KVASIR_STORE_PASSWORD_FILE: /secret/store-password
  XDG_CACHE_HOME: /cache
---
apiVersion: v1
kind: Service
metadata:
  name: kvasir-stage
spec:
  clusterIP: None
  # The server itself waits for a stage that does not listen yet.
  publishNotReadyAddresses: true
  selector: {app: kvasir-stage}
  ports:
    - {name: grpc, port: 7480}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvasir-stage
spec:
  serviceName: kvasir-stage
  replicas: 2  # The server's --stages names each of them.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: kvasir-stage}
  template:
    metadata:
      labels: {app: kvasir-stage, pipeline: kvasir}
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
            matchLabels: {pipeline: kvasir}
      containers:
        - name: stage
          image: your-kvasir-image
          command: [kvasir, stage]
          args: ["--listen=[::]:7480"]
          ports:
            - {name: grpc, containerPort: 7480}
          # Half an hour to download the model.
          startupProbe:
            tcpSocket: {port: grpc}
            periodSeconds: 5
            failureThreshold: 360
          envFrom:
            - configMapRef: {name: kvasir-pipeline}
          resources:
            requests: {cpu: "2", memory: 3Gi}
            # Without a limit, the ranges are planned with the memory of the whole machine.
            limits: {memory: 3Gi}
          volumeMounts:
            - {name: cache, mountPath: /cache}
            - {name: secret, mountPath: /secret, readOnly: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        # It outlasts a restart of the container, and so do the model and the saved KV.
        - name: cache
          emptyDir: {}
        - name: secret
          secret:
            secretName: kvasir
            items: [{key: store-password, path: store-password}]
---
apiVersion: v1
kind: Service
metadata:
  name: kvasir-pipeline
spec:
  selector: {app: kvasir-pipeline}
  ports:
    - {name: http, port: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvasir-pipeline
spec:
  # A stage has one server at a time, so a new server cannot become ready beside the old one.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: kvasir-pipeline}
  template:
    metadata:
      labels: {app: kvasir-pipeline, pipeline: kvasir}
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
            matchLabels: {pipeline: kvasir}
      terminationGracePeriodSeconds: 60
      containers:
        # It exits if a stage fails. Kubernetes restarts it, and it then waits for that stage.
        - name: server
          image: your-kvasir-image
          command: [kvasir, serve]
          args:
            - "--host=::"
            - --port=8080
            - --api-key-file=/secret/api-key
            - --responses=/data/responses
            - --stages=kvasir-stage-0.kvasir-stage:7480,kvasir-stage-1.kvasir-stage:7480
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
          envFrom:
            - configMapRef: {name: kvasir-pipeline}
          resources:
            requests: {cpu: "2", memory: 3Gi}
            # Without a limit, the ranges are planned with the memory of the whole machine.
            limits: {memory: 3Gi}
          volumeMounts:
            - {name: cache, mountPath: /cache}
            - {name: responses, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        # It outlasts a restart of the container, and so do the model and the saved KV.
        - name: cache
          emptyDir: {}
        - name: responses
          persistentVolumeClaim: {claimName: kvasir-pipeline}
        - name: secret
          secret:
            secretName: kvasir
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kvasir-pipeline
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 20Gi}
