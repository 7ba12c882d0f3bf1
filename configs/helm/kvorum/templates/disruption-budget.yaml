apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvorum.name" . }}
  labels: {{ include "kvorum.labels" . }}
spec:
  # However many nodes there are, any two of them may hold a majority of some shard.
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ include "kvorum.selector" . }}
