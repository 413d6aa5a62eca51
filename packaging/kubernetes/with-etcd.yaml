# A patch for nodes.yaml. The nodes find each other through your etcd, and so repair and rebalance
# themselves. A pod hands its data over before it stops, so `kubectl scale` loses nothing.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvasir-stores
data:
  url: etcd://your-etcd
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvasir-node
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 3600
      containers:
        - name: node
          env:
            - name: KVASIR_ETCD
              valueFrom:
                configMapKeyRef: {name: kvasir-stores, key: url}
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: KVASIR_ADVERTISE, value: $(POD).kvasir-node}
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - kvasir cluster drain "$KVASIR_ADVERTISE:7400" --wait --store-password-file=/secret/store-password
