{{- if not .Values.auth.existingSecret }}
{{- $name := include "kvorum.name" . }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and the cluster on them keeps its password.
    helm.sh/resource-policy: keep
data:
  password: {{ get $kept "password" | default (randAlphaNum 32 | b64enc) | quote }}
  cluster-secret: {{ get $kept "cluster-secret" | default (randAlphaNum 64 | b64enc) | quote }}
{{- end }}
