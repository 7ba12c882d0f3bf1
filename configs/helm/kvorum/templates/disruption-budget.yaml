apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvorum.name" . }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
spec:
  # However many nodes there are, any two of them may hold a majority of some shard.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kvorum.selector" . | nindent 6 }}
