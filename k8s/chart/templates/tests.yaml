{{- /* The image has no shell, so each step is a pod. The pods stay, for `helm test --logs`. */}}
{{- $status := list "status" "--exit-when-healthy" "--timeout=4m" }}
{{- $set := list "set" "coterie-helm-test" "ok" "--ttl=5m" "--context-from-get" "--consistency=all" "--timeout=30s" }}
{{- $get := list "get" "coterie-helm-test" "--consistency=all" "--timeout=30s" }}
{{- range $step, $args := list $status $set $get }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "coterie.fullname" $ }}-test-{{ first $args }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-weight" (toString $step) "helm.sh/hook-delete-policy" "before-hook-creation" }}
  {{- include "coterie.jobMetadata" (list $ (include "coterie.adminSelector" $ | fromYaml) $hook) | nindent 2 }}
spec: {{- include "coterie.adminPod" (concat (list $ (print (include "coterie.fullname" $) ":7400")) $args) | nindent 2 }}
{{- end }}
