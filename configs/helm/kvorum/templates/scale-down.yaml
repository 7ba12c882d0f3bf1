{{- if include "kvorum.isLive" . }}
# Refuses invalid settings and impossible scale-downs before a pod is touched. Without it, the pods still protect their shards.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvorum.name" . }}-scale-down
  labels: {{ include "kvorum.labels" . }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "kvorum.podMetadata" (list . "scale-down" .Values.hookAnnotations) | nindent 6 }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      restartPolicy: Never
      {{- with .Values.initContainers }}
      initContainers: {{ toJson . }}
      {{- end }}
      containers:
        - name: scale-down
          {{- include "kvorum.container" . | nindent 10 }}
          {{- $variables := printf "NODES=%d STATEFUL_SET=%s\n" (int .Values.nodes) (include "kvorum.name" .) }}
          {{- include "kvorum.command" (print $variables (.Files.Get "files/scale-down.sh")) | nindent 10 }}
          {{- include "kvorum.settings" . | nindent 10 }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 128Mi}
          volumeMounts: {{- include "kvorum.mounts" . | nindent 12 }}
      volumes:
        - {name: data, emptyDir: {}}
        {{- include "kvorum.volumes" . | nindent 8 }}
{{- end }}
