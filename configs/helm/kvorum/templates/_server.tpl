{{/* What the server is started with. The upgrade hook checks the same settings and files. */}}

{{/* A JSON object: the optional Secrets, by the folder in which they are mounted. */}}
{{- define "kvorum.secrets" -}}
{{ dict "tls" (.Values.tls).existingSecret "backup" (.Values.backup.encryption).existingSecret "users" .Values.auth.usersSecret | toJson }}
{{- end -}}

{{- define "kvorum.settings" -}}
{{- $name := include "kvorum.name" . }}
{{- $backup := .Values.backup }}
{{- $secrets := include "kvorum.secrets" . | fromJson }}
{{- $isS3 := hasPrefix "s3://" $backup.url }}
{{- if and $isS3 (eq (empty $backup.s3.existingSecret) (not $backup.s3.instanceCredentials)) }}
{{- fail "backups to S3 need either backup.s3.existingSecret or backup.s3.instanceCredentials" }}
{{- end -}}
args:
  - --defaults=/etc/kvorum/container.toml
  - --config=/run/kvorum/config/kvorum.toml
  - --dir=/data
  - --requirepass-file=/run/kvorum/auth/password
  - --http-port=9121
  - --http-bind=0.0.0.0
  - --cluster-enabled=yes
  - --cluster-secret-file=/run/kvorum/auth/cluster-secret
  - --cluster-peers=$(PEERS)
  - --cluster-announce-ip=$(POD).{{ include "kvorum.domain" . }}
  {{- if $secrets.tls }}
  - --port=0
  - --tls-port=6379
  - --cluster-port=16379
  - --cluster-member-tls-port=26379
  - --tls-cluster=yes
  - --tls-cert-file=/run/kvorum/tls/tls.crt
  - --tls-key-file=/run/kvorum/tls/tls.key
  - --tls-ca-cert-file=/run/kvorum/tls/ca.crt
  - --tls-auth-clients={{ if .Values.tls.authClients }}yes{{ else }}no{{ end }}
  - --tls-auto-reload-interval=60
  {{- else }}
  - --cluster-member-port=26379
  {{- end }}
  - --cluster-initial-replicas={{ int .Values.replicasPerShard }}
  - --cluster-initial-shards={{ int .Values.shards }}
  {{- with $backup.url }}
  - {{ print "--backup-url=" . | quote }}
  {{- end }}
  {{- if $secrets.users }}
  - --aclfile=/run/kvorum/users/users.acl
  {{- end }}
  {{- if $secrets.backup }}
  - --backup-encryption-key-file=/run/kvorum/backup/keys
  {{- end }}
  {{- if $isS3 }}
  - --backup-s3-credentials={{ $backup.s3.instanceCredentials | ternary "instance" "environment" }}
  {{- with $backup.s3.endpoint }}
  - {{ print "--backup-s3-endpoint=" . | quote }}
  {{- end }}
  {{- with $backup.s3.region }}
  - {{ print "--backup-s3-region=" . | quote }}
  {{- end }}
  {{- end }}
env:
  - name: POD
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: MACHINE
    valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
  - name: ZONE
    valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
  - name: PEERS
    valueFrom: {configMapKeyRef: {name: {{ $name }}, key: peers}}
  - {name: NAMESPACE, value: {{ quote .Release.Namespace }}}
  - {name: DOMAIN, value: {{ include "kvorum.domain" . | quote }}}
  # The command `kvorum cluster` reads these variables.
  - name: KVORUM_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ include "kvorum.secret" . | quote }}, key: password}}
  {{- if $secrets.tls }}
  - {name: KVORUM_CACERT, value: /run/kvorum/tls/ca.crt}
  - {name: KVORUM_CERT, value: /run/kvorum/tls/tls.crt}
  - {name: KVORUM_KEY, value: /run/kvorum/tls/tls.key}
  - {name: KVORUM_SNI, value: {{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}}
  {{- end }}
  {{- if and $isS3 $backup.s3.existingSecret }}
  - name: AWS_ACCESS_KEY_ID
    valueFrom: {secretKeyRef: {name: {{ quote $backup.s3.existingSecret }}, key: access-key-id}}
  - name: AWS_SECRET_ACCESS_KEY
    valueFrom: {secretKeyRef: {name: {{ quote $backup.s3.existingSecret }}, key: secret-access-key}}
  {{- end }}
  {{- range .Values.extraEnv }}
  - {{ toJson . }}
  {{- end }}
{{- end -}}

{{- define "kvorum.mounts" -}}
- {name: tmp, mountPath: /tmp}
- {name: config, mountPath: /run/kvorum/config, readOnly: true}
- {name: auth, mountPath: /run/kvorum/auth, readOnly: true}
{{- range $use, $secret := include "kvorum.secrets" . | fromJson }}
{{- if $secret }}
- {name: kvorum-{{ $use }}, mountPath: /run/kvorum/{{ $use }}, readOnly: true}
{{- end }}
{{- end }}
{{- range .Values.extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "kvorum.volumes" -}}
# For `kvorum restore`, `import` and `export` in the pod, whose root is read-only.
- name: tmp
  emptyDir: {}
- name: config
  downwardAPI:
    items: [{path: kvorum.toml, fieldRef: {fieldPath: "metadata.annotations['kvorum/config']"}}]
- name: auth
  secret: {secretName: {{ include "kvorum.secret" . | quote }}, defaultMode: 288}  # 0440
{{- range $use, $secret := include "kvorum.secrets" . | fromJson }}
{{- if $secret }}
- name: kvorum-{{ $use }}
  secret: {secretName: {{ quote $secret }}, defaultMode: 288}
{{- end }}
{{- end }}
{{- range .Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end -}}
