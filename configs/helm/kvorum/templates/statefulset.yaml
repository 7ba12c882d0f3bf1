{{- $name := include "kvorum.name" . }}
{{- $nodes := dict "matchLabels" (include "kvorum.selector" . | fromJson) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- if and (deepEqual .spec.selector $nodes) (ne .metadata.name $name) }}
{{- fail (printf "the release cannot be renamed from %s to %s: its pods would start with empty volumes" .metadata.name $name) }}
{{- end }}
{{- end }}
{{- if and (lt (int .Values.nodes) (int .Values.replicasPerShard)) (not (include "kvorum.isLive" .)) }}
{{- fail "nodes must be at least replicasPerShard: a running cluster cannot move its replicas to fewer pods" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "kvorum.labels" . }}
spec:
  replicas: {{ int .Values.nodes }}
  serviceName: {{ $name }}-nodes
  # No pod is ready without others, so they must not wait for each other. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # With a partition, a pod that is deleted by hand gets the new revision too, so an upgrade can repair any pod first.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector: {{ toJson $nodes }}
  template:
    metadata: {{- include "kvorum.podMetadata" (list . "node" dict) | nindent 6 }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ int (.Values.terminationGracePeriodSeconds | default 86400) }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- $machines := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $nodes }}
      {{- $kind := "requiredDuringSchedulingIgnoredDuringExecution" }}
      {{- if eq .Values.placement.machines "preferred" }}
      {{- $kind = "preferredDuringSchedulingIgnoredDuringExecution" }}
      {{- $machines = dict "weight" 100 "podAffinityTerm" $machines }}
      {{- end }}
      {{- $affinity := .Values.affinity | default dict }}
      {{- $terms := prepend (dig "podAntiAffinity" $kind list $affinity) $machines }}
      affinity: {{ merge (dict "podAntiAffinity" (dict $kind $terms)) $affinity | toJson }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.placement.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector: {{ toJson $nodes }}
      {{- with .Values.initContainers }}
      initContainers: {{ toJson . }}
      {{- end }}
      containers:
        - name: kvorum
          {{- include "kvorum.container" . | nindent 10 }}
          {{- include "kvorum.command" (.Files.Get "files/start.sh") | nindent 10 }}
          {{- include "kvorum.settings" . | nindent 10 }}
          ports:
            - {name: client, containerPort: 6379}
            - {name: bus, containerPort: 16379}
            - {name: member, containerPort: 26379}
            - {name: http, containerPort: 9121}
          lifecycle:
            preStop: {exec: {command: [bash, -c, {{ .Files.Get "files/pre-stop.sh" | quote }}]}}
          # It passes while the data loads and while there is no majority, so no startup probe is needed.
          {{- $live := dict "periodSeconds" 10 "timeoutSeconds" 5 "failureThreshold" 6 "terminationGracePeriodSeconds" 60 }}
          livenessProbe: {{ merge (dict "httpGet" (dict "path" "/healthz" "port" "http")) (.Values.livenessProbe | default dict) $live | toJson }}
          # It first passes when all replicas of the pod have caught up, which paces updates and evictions.
          {{- $ready := dict "periodSeconds" 2 "timeoutSeconds" 2 "failureThreshold" 3 }}
          readinessProbe: {{ merge (dict "httpGet" (dict "path" "/readyz" "port" "http")) (.Values.readinessProbe | default dict) $ready | toJson }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: kvorum-api, mountPath: /run/kvorum/api, readOnly: true}
            {{- include "kvorum.mounts" . | nindent 12 }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        {{- include "kvorum.apiVolume" . | nindent 8 }}
        {{- include "kvorum.volumes" . | nindent 8 }}
  # Claims are never deleted: after a pod was forced to stop, they may hold the only copy of a shard.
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
          requests: {storage: {{ include "kvorum.firstSize" . | quote }}}
