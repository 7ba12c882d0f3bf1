{{- $name := include "kvorum.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
data:
  # A container reads the list when it starts. It is not in the pod template, so scaling restarts no pod.
  peers: |
    {{- range until (int .Values.nodes) }}
    {{ $name }}-{{ . }}.{{ include "kvorum.domain" $ }}
    {{- end }}
  kvorum.toml: {{ quote .Values.config }}
