{{/* The prefix of every object's name. The release `coterie` gets the names that Kustomize uses. */}}
{{- define "coterie.fullname" -}}
{{ .Release.Name }}{{ if not (contains "coterie" .Release.Name) }}-coterie{{ end }}
{{- end }}

{{- define "coterie.image" -}}
{{- with .Values.image -}}
{{ .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end }}
{{- end }}

{{/* Selects the nodes' pods. */}}
{{- define "coterie.selector" -}}
app.kubernetes.io/name: coterie
app.kubernetes.io/component: node
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "coterie.labels" -}}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Takes the root context and the name's suffix. Ends with the labels, so that a caller can add more. */}}
{{- define "coterie.metadata" -}}
{{- $root := first . -}}
name: {{ include "coterie.fullname" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  app.kubernetes.io/name: coterie
  app.kubernetes.io/component: node
  {{- include "coterie.labels" $root | nindent 2 }}
{{- end }}

{{/* The bytes in a quantity such as 1.5Gi, or in a size setting such as 512 MiB. */}}
{{- define "coterie.bytes" -}}
{{- $text := toString . | nospace | upper | trimSuffix "B" }}
{{- $bytes := regexFind "^[0-9.]+" $text | float64 }}
{{- range until (get (dict "K" 1 "M" 2 "G" 3 "T" 4 "P" 5) (regexFind "[KMGTP]" $text) | int) }}
  {{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "I" $text)) }}
{{- end }}
{{- int64 $bytes }}
{{- end }}

{{/* Not empty if clients use TLS and tokens. */}}
{{- define "coterie.secured" -}}
{{ if ne (include "coterie.securityMode" .) "off" }}true{{ end }}
{{- end }}

{{/*
Takes a map of defaults, and the user's map. Each of the user's fields replaces a default, and "" removes it.
So does null, but Helm drops a null in a subchart and under --reuse-values.
These defaults are not in values.yaml, because `helm upgrade --reuse-values` ignores a new chart's.
*/}}
{{- define "coterie.override" -}}
{{- $fields := first . }}
{{- range $key, $value := last . }}
  {{- $_ := set $fields $key $value }}
  {{- if or (kindIs "invalid" $value) (eq (toString $value) "") }}{{ $_ = unset $fields $key }}{{ end }}
{{- end }}
{{- toYaml $fields }}
{{- end }}

{{/* The roles of the applications' users. */}}
{{- define "coterie.users" -}}
{{ include "coterie.override" (list (dict "app" (list "read" "write")) .Values.security.users) }}
{{- end }}

{{- define "coterie.podDefaults" -}}
{{- $security := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532 }}
{{- $security = merge $security (dict "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault")) -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- include "coterie.override" (list $security .Values.podSecurityContext) | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "coterie.containerSecurity" -}}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
{{- include "coterie.override" (list $security .Values.containerSecurityContext) }}
{{- end }}

{{/* What the specs of all Jobs and test pods share. The nodes' pod affinity would keep them off the nodes' hosts. */}}
{{- define "coterie.jobDefaults" -}}
restartPolicy: Never
{{ include "coterie.podDefaults" . }}
{{- with dig "affinity" "nodeAffinity" dict .Values.AsMap }}
affinity:
  nodeAffinity: {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}

{{/*
The labels and annotations of a Job's or test's pod. Takes the root context, and the chart's own labels and annotations.
A sidecar can keep a Job from finishing, so a request to inject one into the nodes is not inherited.
*/}}
{{- define "coterie.jobMetadata" -}}
{{- $values := (first .).Values.AsMap }}
{{- $metadata := dict "labels" (index . 1) "annotations" (index . 2) }}
{{- range $field, $own := $metadata }}
  {{- $name := print "pod" (title $field) }}
  {{- $inherited := dict }}
  {{- range $key, $value := get $values $name | default dict }}
    {{- if or (not (contains "inject" $key)) (has $value (list "false" "disabled")) }}
      {{- $_ := set $inherited $key $value }}
    {{- end }}
  {{- end }}
  {{- $_ := set $metadata $field (mergeOverwrite $inherited (dig "jobs" $name dict $values) $own) }}
{{- end }}
{{- toYaml $metadata }}
{{- end }}

{{/* The spec of a pod that runs one command as an admin. Takes the root context, the address, and then the arguments. */}}
{{- define "coterie.adminPod" -}}
{{- $root := first . }}
{{- $name := include "coterie.fullname" $root -}}
{{ include "coterie.jobDefaults" $root }}
containers:
  - name: coterie
    image: {{ include "coterie.image" $root | quote }}
    imagePullPolicy: {{ $root.Values.image.pullPolicy }}
    args: {{ append (slice . 2) (print "--addr=" (index . 1)) | toJson }}
    terminationMessagePolicy: FallbackToLogsOnError
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 128Mi}
    securityContext: {{- include "coterie.containerSecurity" $root | nindent 6 }}
{{- if include "coterie.secured" $root }}
    env:
      - {name: COTERIE_CA_FILE, value: /etc/coterie-client/ca.crt}
      - {name: COTERIE_TOKEN_FILE, value: /etc/coterie-client/token}
      {{- if eq (include "coterie.securityMode" $root) "permissive" }}
      - {name: COTERIE_ALLOW_PLAINTEXT, value: "true"}
      {{- end }}
    volumeMounts:
      - {name: credentials, mountPath: /etc/coterie-client, readOnly: true}
volumes:
  - name: credentials
    projected:
      defaultMode: 288
      sources:
        - secret: {name: {{ $name }}-token-kubectl}
        - secret:
            name: {{ $name }}-tls
            items: [{key: ca.crt, path: ca.crt}]
{{- end }}
{{- end }}

{{- define "coterie.adminSelector" -}}
app.kubernetes.io/name: coterie-admin
app.kubernetes.io/instance: {{ .Release.Name | quote }}
coterie-client: "true"
{{- end }}
