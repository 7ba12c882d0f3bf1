{{- $name := include "kvorum.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ include "kvorum.labels" . }}
data:
  # A container reads the list when it starts. It is not in the pod template, so scaling restarts no pod.
  peers: |
    {{- range until (int .Values.nodes) }}
    {{ $name }}-{{ . }}.{{ include "kvorum.domain" $ }}
    {{- end }}
  # The pods of chart 0.8.0 need this file, unchanged, if their container restarts before an upgrade has replaced them.
  kvorum.toml: {{ dig "data" "kvorum.toml" .Values.config (lookup "v1" "ConfigMap" .Release.Namespace $name) | quote }}
