# Adds servers while chats fill them, or requests wait. It needs a Prometheus that scrapes the pods, and prometheus-adapter,
# whose default rules offer these metrics. Remove `replicas` from servers.yaml when you use it.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: kvasir-server
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: kvasir-server}
  minReplicas: 2
  maxReplicas: 10
  # The one that asks for more servers counts. Processor time says little, because one request can use all of it.
  metrics:
    - type: Pods
      pods:
        metric: {name: kvasir_engine_utilization}
        # At 1, --min-speed allows no further chat (docs/api/MONITORING.md).
        target: {type: AverageValue, averageValue: 700m}
    # The utilization counts only chats. These two keep servers that are busy with jobs or embeddings.
    - type: Pods
      pods:
        metric: {name: kvasir_engine_waiting_sequences}
        target: {type: AverageValue, averageValue: "2"}
    - type: Pods
      pods:
        # A job sends each server fewer rows than a batch holds, so they run without waiting.
        metric: {name: kvasir_engine_other_sequences}
        target: {type: AverageValue, averageValue: "8"}
  behavior:
    # A new server must load the model before it helps, and one that leaves takes its cache with it.
    # Agents make the utilization swing widely, so it must stay high for some minutes.
    scaleUp:
      stabilizationWindowSeconds: 180
      policies: [{type: Pods, value: 2, periodSeconds: 120}]
    scaleDown:
      stabilizationWindowSeconds: 600
      policies: [{type: Pods, value: 1, periodSeconds: 300}]
