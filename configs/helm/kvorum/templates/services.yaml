apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvorum.name" . }}-nodes
  labels: {{ merge (include "kvorum.selector" . | fromJson) (include "kvorum.labels" . | fromJson) | toJson }}
spec:
  clusterIP: None
  # The nodes have to find each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector: {{ include "kvorum.selector" . }}
  ports:
    - {name: client, port: 6379}
    - {name: bus, port: 16379}
    - {name: member, port: 26379}
    - {name: http, port: 9121}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvorum.name" . }}
  labels: {{ include "kvorum.labels" . }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{ include "kvorum.selector" . }}
  ports:
    - {name: client, port: 6379}
