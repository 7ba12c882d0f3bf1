# It runs before every upgrade, because only the cluster knows its members. If it fails, Helm deletes no pod.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvorum.name" . }}-scale-down
  labels: {{- include "kvorum.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- $component := dict "app.kubernetes.io/component" "scale-down" }}
      labels: {{ merge $component (include "kvorum.labels" . | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ merge (dict) (.Values.hookAnnotations | default dict) .Values.podAnnotations | toJson }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: scale-down
          {{- include "kvorum.container" . | nindent 10 }}
          # Kubernetes expands $(NAME) in a command, and $$ is its escape for $.
          command: [bash, -c, {{ .Files.Get "files/scale-down.sh" | replace "$" "$$" | quote }}]
          env:
            - {name: NODES, value: {{ int .Values.nodes | quote }}}
            - {name: STATEFUL_SET, value: {{ include "kvorum.name" . | quote }}}
            - {name: DOMAIN, value: {{ include "kvorum.domain" . | quote }}}
            {{- include "kvorum.credentials" . | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 128Mi}
      {{- with (.Values.tls).existingSecret }}
          volumeMounts:
            - {name: kvorum-tls, mountPath: /run/kvorum/tls, readOnly: true}
      volumes:
        - name: kvorum-tls
          secret: {secretName: {{ quote . }}, defaultMode: 288}  # 0440
      {{- end }}
