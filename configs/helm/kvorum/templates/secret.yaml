{{- if not .Values.auth.existingSecret }}
{{- $name := include "kvorum.name" . }}
{{- if not (include "kvorum.isLive" .) }}
{{- fail "set auth.existingSecret to a Secret with the keys password and cluster-secret: without access to the cluster, each rendering would generate new ones and lock the clients out" }}
{{- end }}
{{- if not (lookup "v1" "Secret" .Release.Namespace $name) }}
# As a hook, the Secret belongs to no revision. So a rollback cannot bring back an old password, and it outlives the release, as the volumes do.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ include "kvorum.labels" . }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
data:
  password: {{ randAlphaNum 32 | b64enc | quote }}
  cluster-secret: {{ randAlphaNum 64 | b64enc | quote }}
{{- end }}
{{- end }}
