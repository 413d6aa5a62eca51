# A gateway beside your own engine, over the nodes of nodes.yaml (Kubernetes 1.29 or later):
#
#   kubectl patch deployment YOUR-ENGINE --patch-file gateway-sidecar.yaml
#
# Clients in the pod connect to 127.0.0.1:6379, with the store password.
spec:
  template:
    spec:
      initContainers:
        - name: gateway
          restartPolicy: Always  # It starts before the engine, and stops after it.
          image: your-kvasir-image
          command: [kvasir, gateway]
          # For Prometheus, add "--listen=[::]:6379" and --metrics-port=6380. That opens both to other pods.
          args: [$(STORES), --copies=2, --store-password-file=/secret/store-password]
          env:
            - name: STORES
              valueFrom:
                configMapKeyRef: {name: kvasir-stores, key: url}
          startupProbe:
            exec:  # The kubelet's own probes do not reach loopback.
              command: [bash, -c, ": </dev/tcp/127.0.0.1/6379"]
            periodSeconds: 1
            failureThreshold: 60
          resources:
            requests: {cpu: "1", memory: 1280Mi}
          volumeMounts:
            - {name: kvasir-secret, mountPath: /secret, readOnly: true}
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: kvasir-secret
          secret:
            secretName: kvasir
            items: [{key: store-password, path: store-password}]
