{{- $name := include "coterie.fullname" . }}
{{- $isFirst := include "coterie.isFirstInstall" . }}
{{- if include "coterie.seesCluster" . }}
# A rollback to the first revision creates the Job below again, but does not restore this hook.
# After any upgrade, that Job therefore only prints its help.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "coterie.metadata" (list . "-init") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
data:
  flag: {{ if $isFirst }}--timeout=1h{{ else }}--help{{ end }}
{{- end }}

{{- if $isFirst }}
{{- /* During a restore, the nodes listen on another port. See k8s/restore.sh. */}}
{{- $locked := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-restore") | dig "data" "COTERIE_ADDR" "" }}
{{- $port := regexFind "[0-9]+$" $locked | default "7400" }}
{{- /* The Service lists only ready pods, and none is ready yet. */}}
{{- $address := printf "%s-0.%s-gossip.%s.svc:%s" $name $name .Release.Namespace $port }}
{{- $pod := include "coterie.adminPod" (list . $address "init" "$(FLAG)") | fromYaml }}
{{- $container := first $pod.containers }}
{{- $flag := dict "name" "FLAG" "valueFrom" (dict "configMapKeyRef" (dict "name" (print $name "-init") "key" "flag")) }}
{{- $_ := set $container "env" (append ($container.env | default list) $flag) }}
---
# Creates the cluster. This is no hook, because `helm install --wait` runs hooks only once the pods are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-init
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "coterie.labels" . | nindent 4 }}
spec:
  template:
    metadata: {{- include "coterie.jobMetadata" (list . (include "coterie.adminSelector" . | fromYaml) dict) | nindent 6 }}
    spec: {{- toYaml $pod | nindent 6 }}
{{- if and $locked .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "coterie.metadata" (list . "-init") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "coterie.adminSelector" . | nindent 6 }}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {{- include "coterie.selector" . | nindent 14 }}
      ports:
        - {port: {{ $port }}, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "coterie.metadata" (list . "-from-init") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "coterie.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "coterie.adminSelector" . | nindent 14 }}
      ports:
        - {port: {{ $port }}, protocol: TCP}
{{- end }}
{{- end }}
