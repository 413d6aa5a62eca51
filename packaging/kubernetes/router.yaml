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
  replicas: 2
  selector:
    matchLabels: {app: kvasir-router}
  template:
    metadata:
      labels: {app: kvasir-router}
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables such as KVASIR_PORT, which Kvasir reads as options.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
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
            - --host=0.0.0.0
            - --port=8080
            - --drain-timeout=120
          env:
            - name: KVASIR_API_KEY
              valueFrom:
                secretKeyRef: {name: kvasir, key: api-key}
          ports:
            - {name: http, containerPort: 8080}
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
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
