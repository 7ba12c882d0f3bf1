{{- if ne (include "kvorum.firstSize" .) .Values.persistence.size }}
{{- $name := printf "%s-grow" (include "kvorum.name" .) }}
{{- $claims := list }}
{{- range until (int .Values.nodes) }}
{{- $claims = append $claims (printf "data-%s-%d" (include "kvorum.name" $) .) }}
{{- end }}
{{- /* A refusal must come before members are removed, and new claims exist only afterwards. A rollback cannot shrink a volume. */}}
{{- $annotations := dict "helm.sh/hook" "pre-upgrade,post-upgrade" "helm.sh/hook-weight" "-3" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $metadata := dict "name" $name "labels" (include "kvorum.labels" . | fromJson) "annotations" $annotations }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ toJson $metadata }}
rules:
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ toJson $claims }}, verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: batch/v1
kind: Job
metadata: {{ merge (dict "annotations" (dict "helm.sh/hook-weight" "-2" "helm.sh/hook-output-log-policy" "hook-failed")) $metadata | toJson }}
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "kvorum.podMetadata" (list . "grow" .Values.hookAnnotations) | nindent 6 }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      containers:
        - name: grow
          {{- include "kvorum.container" . | nindent 10 }}
          {{- include "kvorum.command" (.Files.Get "files/grow-volumes.sh") | nindent 10 }}
          args: {{ toJson $claims }}
          env:
            - {name: NAMESPACE, value: {{ quote .Release.Namespace }}}
            - {name: SIZE, value: {{ quote .Values.persistence.size }}}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 128Mi}
          volumeMounts: [{name: kvorum-api, mountPath: /run/kvorum/api, readOnly: true}]
      volumes: {{- include "kvorum.apiVolume" . | nindent 8 }}
{{- end }}
