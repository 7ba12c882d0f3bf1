{{/* With --reuse-values, the values of an earlier chart lack the newer keys, so the templates must not assume any. */}}

{{/* Short enough for the suffixes of the other objects, and for the StatefulSet's revision label. */}}
{{- define "kvorum.name" -}}
{{- $chart := .Values.nameOverride | default "kvorum" -}}
{{- $name := .Values.fullnameOverride | default (contains $chart .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $chart)) -}}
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

{{/* Empty under `helm template`, which cannot read the cluster and whose output is applied without hooks. */}}
{{- define "kvorum.isLive" -}}
{{ if lookup "v1" "Service" .Release.Namespace "" }}yes{{ end }}
{{- end -}}

{{/* The size in the StatefulSet's claim template, which cannot change. */}}
{{- define "kvorum.firstSize" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvorum.name" .) -}}
{{ (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- else -}}
{{ .Values.persistence.size }}
{{- end -}}
{{- end -}}

{{/* These three are JSON objects. */}}
{{- define "kvorum.release" -}}
{{ dict "app.kubernetes.io/name" "kvorum" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- end -}}

{{- define "kvorum.labels" -}}
{{ merge (include "kvorum.release" . | fromJson) (.Values.commonLabels | default dict) | toJson }}
{{- end -}}

{{- define "kvorum.selector" -}}
{{ merge (include "kvorum.release" . | fromJson) (dict "app.kubernetes.io/component" "node") | toJson }}
{{- end -}}

{{/* Takes the root context, the pod's component, and its own annotations. */}}
{{- define "kvorum.podMetadata" -}}
{{- $root := index . 0 -}}
{{- $own := dict "app.kubernetes.io/component" (index . 1) -}}
labels: {{ merge $own (include "kvorum.release" $root | fromJson) ($root.Values.podLabels | default dict) (include "kvorum.labels" $root | fromJson) | toJson }}
{{- /* Each pod carries its own settings, so an invalid change cannot reach the pods that it has not replaced. */}}
annotations: {{ merge (dict "kvorum/config" $root.Values.config) (index . 2 | default dict) ($root.Values.podAnnotations | default dict) | toJson }}
{{- end -}}

{{/* The fields that the nodes' pods and the hooks' pods share. */}}
{{- define "kvorum.pod" -}}
automountServiceAccountToken: false
# A service named kvorum would set variables that begin with KVORUM_.
enableServiceLinks: false
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if ne (toString .Values.user) "platform" }}
{{- $id := int (.Values.user | default 999) }}
{{- $context = merge $context (dict "runAsUser" $id "runAsGroup" $id "fsGroup" $id) }}
{{- end }}
securityContext: {{ mergeOverwrite $context (.Values.podSecurityContext | default dict) | toJson }}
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
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{ mergeOverwrite $context (.Values.containerSecurityContext | default dict) | toJson }}
{{- end -}}

{{/* Takes a script's text. Kubernetes expands $(NAME) in a container's command, and $$ is its escape for $. */}}
{{- define "kvorum.command" -}}
command: [bash, -c, {{ replace "$" "$$" . | quote }}, bash]
{{- end -}}

{{/* The credentials for the API server, for kvorum's container only. */}}
{{- define "kvorum.apiVolume" -}}
- name: kvorum-api
  projected:
    sources:
      - serviceAccountToken: {path: token}
      - configMap: {name: kube-root-ca.crt, optional: true, items: [{key: ca.crt, path: ca.crt}]}
{{- end -}}
