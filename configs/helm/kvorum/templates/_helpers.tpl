{{/* Short enough for the suffixes of the other objects, and for the StatefulSet's revision label. */}}
{{- define "kvorum.name" -}}
{{- $name := contains "kvorum" .Release.Name | ternary .Release.Name (printf "%s-kvorum" .Release.Name) -}}
{{- if gt (len $name) 50 -}}
{{- $name = printf "%s-%s" (trunc 41 $name | trimSuffix "-") (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- $name | replace "." "-" -}}
{{- end -}}

{{/* Each pod has a name below this domain, which the headless service provides. */}}
{{- define "kvorum.domain" -}}
{{ include "kvorum.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "kvorum.secret" -}}
{{ .Values.auth.existingSecret | default (include "kvorum.name" .) }}
{{- end -}}

{{- define "kvorum.labels" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "kvorum.selector" -}}
{{ include "kvorum.labels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{/* The fields that the nodes' pods and the hook's pod share. */}}
{{- define "kvorum.pod" -}}
automountServiceAccountToken: false
# A service named kvorum would set variables that begin with KVORUM_.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: {{ int (.Values.user | default 999) }}
  runAsGroup: {{ int (.Values.user | default 999) }}
  fsGroup: {{ int (.Values.user | default 999) }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "kvorum.container" -}}
{{- $missing := "set image.repository and image.tag to an image built from kvorum's Dockerfile" -}}
{{- /* Helm takes a tag of digits for a number, and without toJson would print a long one with an exponent. */ -}}
{{- $tag := required $missing .Values.image.tag | toJson | trimAll "\"" -}}
image: "{{ required $missing .Values.image.repository }}:{{ $tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* The command `kvorum cluster` reads these variables. */}}
{{- define "kvorum.credentials" -}}
- name: KVORUM_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ include "kvorum.secret" . | quote }}, key: password}
{{- if (.Values.tls).existingSecret }}
- {name: KVORUM_CACERT, value: /run/kvorum/tls/ca.crt}
- {name: KVORUM_CERT, value: /run/kvorum/tls/tls.crt}
- {name: KVORUM_KEY, value: /run/kvorum/tls/tls.key}
- {name: KVORUM_SNI, value: {{ include "kvorum.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}}
{{- end }}
{{- end -}}
