# A patch for the upgrade of nodes.yaml from 0.13.0. Before each node starts, it moves the node's stored responses into
# PostgreSQL. CHANGELOG.md has the steps. Remove it afterwards: it gives the nodes' pods the servers' secrets, and fails
# on a new volume.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvasir-node
spec:
  template:
    spec:
      initContainers:
        - name: import
          image: your-kvasir-image
          # A damaged text stays on the volume, and must not keep the node down. Any other failure is tried again.
          command:
            - sh
            - -c
            - |
              said=`kvasir import "$@"`
              echo "$said"
              echo "$said" | grep -q '^Imported' && ! echo "$said" | grep -q 'lack of room'
            - import
          args:
            - /data/kv
            - --responses=$(RESPONSES)
            - --kv-disk=off
            - --store-key=/servers-secret/store-key
            - --remove
          env:
            - name: RESPONSES
              valueFrom:
                configMapKeyRef: {name: kvasir-stores, key: responses}
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: kvasir, key: postgres-password}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: servers-secret, mountPath: /servers-secret, readOnly: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: servers-secret
          secret:
            secretName: kvasir
            items: [{key: store-key, path: store-key}]
