{{- if (.Values.networkPolicy).enabled }}
{{- $namespace := list (dict "podSelector" dict) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvorum.name" . }}
  labels: {{ include "kvorum.labels" . }}
spec:
  podSelector: {matchLabels: {{ include "kvorum.selector" . }}}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {matchLabels: {{ include "kvorum.release" . }}}}]
    - from: {{ .Values.networkPolicy.clients | default $namespace | toJson }}
      ports: [{port: 6379}, {port: 26379}]
    - from: {{ .Values.networkPolicy.monitoring | default $namespace | toJson }}
      ports: [{port: 9121}]
{{- end }}
