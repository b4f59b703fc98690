{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "coterie.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "coterie.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              coterie-client: "true"
        {{- with .Values.networkPolicy.extraClients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {port: 7400, protocol: TCP}
        {{- if .Values.redis.enabled }}
        - {port: 6379, protocol: TCP}
        {{- end }}
        {{- if .Values.redis.cluster }}
        - {port: 6380, protocol: TCP}
        {{- end }}
    - from:
        - podSelector:
            matchLabels: {{- include "coterie.selector" . | nindent 14 }}
      ports:
        - {port: 7400, protocol: TCP}
        - {port: 7401, protocol: TCP}
        - {port: 7401, protocol: UDP}
  egress:
    - to:
        - podSelector:
            matchLabels: {{- include "coterie.selector" . | nindent 14 }}
      ports:
        - {port: 7400, protocol: TCP}
        - {port: 7401, protocol: TCP}
        - {port: 7401, protocol: UDP}
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
---
# Lets the tests and the init and scale-down Jobs work in a namespace that denies all traffic by default.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "coterie.metadata" (list . "-admin") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "coterie.adminSelector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {{- include "coterie.selector" . | nindent 14 }}
      ports:
        - {port: 7400, protocol: TCP}
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
{{- if .Values.zones.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "coterie.metadata" (list . "-zones") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "coterie.selector" . | nindent 6 }}
  policyTypes: [Egress]
  egress:
    - ports:
        - {port: 443, protocol: TCP}
        - {port: 6443, protocol: TCP}
{{- end }}
{{- if .Values.tracing.endpoint }}
{{- $url := urlParse .Values.tracing.endpoint }}
{{- $port := regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default (ternary 443 80 (eq $url.scheme "https")) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "coterie.metadata" (list . "-telemetry") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "coterie.selector" . | nindent 6 }}
  policyTypes: [Egress]
  egress:
    - ports:
        - {port: {{ $port }}, protocol: TCP}
        {{- with .Values.tracing.targetPort }}
        - {port: {{ . }}, protocol: TCP}
        {{- end }}
{{- end }}
{{- if .Values.prometheus.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "coterie.metadata" (list . "-metrics") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "coterie.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ .Values.prometheus.namespace | quote }}
      ports:
        - {port: 7402, protocol: TCP}
{{- end }}
{{- end }}
