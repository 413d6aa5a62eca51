# The router. Clients use http://kvasir:8080.
apiVersion: v1
kind: Service
metadata:
  name: kvasir
spec:
  selector: {app: kvasir-router}
  ports:
    - {name: http, port: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvasir-router
spec:
  # Each router counts the limits of API keys by itself, so two would double them.
  replicas: 1
  selector:
    matchLabels: {app: kvasir-router}
  template:
    metadata:
      labels: {app: kvasir-router}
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
            matchLabels: {app: kvasir-router}
      terminationGracePeriodSeconds: 135
      containers:
        - name: router
          image: your-kvasir-image
          command: [kvasir, route]
          args:
            - dns+http://kvasir-servers:8080
            - "--host=::"
            - --port=8080
            - --metrics-port=8081
            - --api-key-file=/secret/api-key
            - --drain-timeout=120
          ports:
            - {name: http, containerPort: 8080}
            - {name: metrics, containerPort: 8081}
          # /ready fails while no server answers. A restart of the router would not cure that.
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /version, port: http}
            timeoutSeconds: 5
          # The Service needs a moment to stop sending connections here.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          volumeMounts:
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
            items: [{key: api-key, path: api-key}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvasir-router
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: kvasir-router}
