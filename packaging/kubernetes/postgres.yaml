# PostgreSQL for stored responses. It is one pod without a replica.
# To use a database of your own instead, name it in `responses` of nodes.yaml, valkey.yaml or bucket.yaml.
# The database takes postgres-password only when it creates its volume's files.
apiVersion: v1
kind: Service
metadata:
  name: kvasir-postgres
spec:
  selector: {app: kvasir-postgres}
  ports:
    - {name: postgres, port: 5432}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvasir-postgres
spec:
  serviceName: kvasir-postgres
  replicas: 1
  selector:
    matchLabels: {app: kvasir-postgres}
  template:
    metadata:
      labels: {app: kvasir-postgres}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999  # The image's user postgres.
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: postgres
          image: docker.io/library/postgres:17
          env:
            - {name: PGDATA, value: /data/postgres}
            - {name: POSTGRES_USER, value: kvasir}  # The database gets the same name.
            - name: POSTGRES_PASSWORD
              valueFrom:
                secretKeyRef: {name: kvasir, key: postgres-password}
          ports:
            - {name: postgres, containerPort: 5432}
          readinessProbe:
            tcpSocket: {port: postgres}
            periodSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: scratch, mountPath: /var/run/postgresql}
            - {name: scratch, mountPath: /tmp}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: scratch
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
