{{- $name := include "kvorum.name" . }}
{{- $backup := .Values.backup }}
{{- /* With --reuse-values, the values of an earlier chart lack these sections. */}}
{{- $secrets := dict "tls" (.Values.tls).existingSecret "backup" ($backup.encryption).existingSecret }}
{{- $isS3 := hasPrefix "s3://" $backup.url }}
{{- if and $isS3 (eq (empty $backup.s3.existingSecret) (not $backup.s3.instanceCredentials)) }}
{{- fail "backups to S3 need either backup.s3.existingSecret or backup.s3.instanceCredentials" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.nodes }}
  serviceName: {{ $name }}-nodes
  # No pod is ready without others, so they must not wait for each other. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {{- include "kvorum.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "kvorum.selector" . | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ merge (dict "checksum/config" (sha256sum .Values.config)) .Values.podAnnotations | toJson }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 60
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- $nodes := dict "matchLabels" (include "kvorum.selector" . | fromYaml) }}
      {{- $machines := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $nodes }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.placement.machines "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $machines }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $machines }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.placement.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector: {{ toJson $nodes }}
      containers:
        - name: kvorum
          {{- include "kvorum.container" . | nindent 10 }}
          # Where Kubernetes does not tell a pod its zone, each machine counts as one.
          command: [bash, -c, 'exec kvorum server --zone "${ZONE:-$MACHINE}" "$@"', kvorum]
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
            {{- include "kvorum.credentials" . | nindent 12 }}
            {{- if and $isS3 $backup.s3.existingSecret }}
            - name: AWS_ACCESS_KEY_ID
              valueFrom: {secretKeyRef: {name: {{ quote $backup.s3.existingSecret }}, key: access-key-id}}
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: {secretKeyRef: {name: {{ quote $backup.s3.existingSecret }}, key: secret-access-key}}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 6379}
            - {name: bus, containerPort: 16379}
            - {name: member, containerPort: 26379}
            - {name: http, containerPort: 9121}
          # Services send new connections for a moment after a pod is told to stop.
          lifecycle:
            preStop: {exec: {command: [sleep, "5"]}}
          # It passes while the data loads and while there is no majority, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # It first passes when all replicas of the pod have caught up, which paces updates and evictions.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /run/kvorum/config, readOnly: true}
            - {name: auth, mountPath: /run/kvorum/auth, readOnly: true}
            {{- range $use, $secret := $secrets }}
            {{- if $secret }}
            - {name: kvorum-{{ $use }}, mountPath: /run/kvorum/{{ $use }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        # For `kvorum restore`, `import` and `export` in the pod, whose root is read-only.
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: {{ $name }}}
        - name: auth
          secret: {secretName: {{ include "kvorum.secret" . | quote }}, defaultMode: 288}  # 0440
        {{- range $use, $secret := $secrets }}
        {{- if $secret }}
        - name: kvorum-{{ $use }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 288}
        {{- end }}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  # Claims are never deleted: after `kubectl scale`, which bypasses the hook, they may hold the only copy of a shard.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.persistence.size }}}
