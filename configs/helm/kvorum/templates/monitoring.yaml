{{- $labels := merge (include "kvorum.labels" . | fromJson) .Values.monitoring.labels }}
{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "kvorum.name" . }}
  labels: {{ toJson $labels }}
spec:
  # The headless service, which also lists the pods that are not ready.
  selector:
    matchLabels: {{ include "kvorum.selector" . }}
  # The alert rules expect the job name kvorum.
  jobLabel: app.kubernetes.io/name
  endpoints:
    - {port: http, path: /metrics, interval: {{ .Values.monitoring.interval }}}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "kvorum.name" . }}
  labels: {{ toJson $labels }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
