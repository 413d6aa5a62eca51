# Adds servers while requests wait, or too many run. It needs a Prometheus that scrapes the pods, and prometheus-adapter,
# whose default rules offer these metrics. Remove `replicas` from servers.yaml when you use it.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: kvasir-server
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: kvasir-server}
  minReplicas: 2
  maxReplicas: 10
  # The one that asks for more servers counts. Processor time says little, because one request can use all of it.
  metrics:
    - type: Pods
      pods:
        metric: {name: kvasir_engine_waiting_sequences}
        target: {type: AverageValue, averageValue: "2"}
    - type: Pods
      pods:
        metric: {name: kvasir_engine_running_sequences}
        # Streams slow down long before any request waits. Set this to about two thirds of the streams that one server
        # decodes fast enough (docs/guides/CAPACITY.md).
        target: {type: AverageValue, averageValue: "8"}
  behavior:
    # A new server must load the model before it helps, and one that leaves takes its cache with it.
    scaleUp:
      stabilizationWindowSeconds: 60
      policies: [{type: Pods, value: 2, periodSeconds: 120}]
    scaleDown:
      stabilizationWindowSeconds: 600
      policies: [{type: Pods, value: 1, periodSeconds: 300}]
