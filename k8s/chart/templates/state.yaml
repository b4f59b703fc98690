# Describes the data on the volumes, so that an upgrade or a reinstall can refuse values that do not fit it.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "coterie.metadata" (list . "-state") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  replicas: {{ .Values.replicas | int | quote }}
  antiAffinity: {{ include "coterie.antiAffinity" . }}
  securityMode: {{ include "coterie.securityMode" . | quote }}
  {{- include "coterie.bootstrap" . | nindent 2 }}
