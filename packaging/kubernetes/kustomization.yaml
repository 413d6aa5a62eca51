# Kvasir on Kubernetes: kubectl apply -k packaging/kubernetes. docs/ROUTING.md#kubernetes says what to prepare.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - router.yaml
  - servers.yaml
  - nodes.yaml  # Or valkey.yaml, or bucket.yaml.
  - postgres.yaml
  # - autoscaler.yaml
patches:
  # - path: with-etcd.yaml  # Nodes that repair themselves, and scale down without loss.
  # - path: import.yaml  # Only for the upgrade of nodes from 0.13.0.
images:
  # No image of Kvasir is published. Build the Containerfile, and name your image here.
  - name: your-kvasir-image
    newName: your-kvasir-image
    newTag: your-tag
