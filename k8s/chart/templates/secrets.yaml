{{- /* Each secret is generated once. Upgrades and reinstalls read it back from the cluster. */}}
{{- if and (include "coterie.secured" .) (not .Values.security.existingSecrets) }}
{{- $name := include "coterie.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $days := 3650 }}

{{- $service := printf "%s.%s" $name $namespace }}
{{- $names := list "*.node.coterie" (printf "*.%s-gossip.%s.svc" $name $namespace) "localhost" }}
{{- range list $name (print $name "-any") }}
  {{- $qualified := printf "%s.%s" . $namespace }}
  {{- $names = concat $names (list . $qualified (print $qualified ".svc") (print $qualified ".svc.cluster.local")) }}
{{- end }}
{{- $ips := list "127.0.0.1" "::1" }}
{{- range .Values.security.hosts }}
  {{- if regexMatch "^[0-9.]+$|:" . }}
    {{- $ips = append $ips . }}
  {{- else }}
    {{- $names = append $names . }}
  {{- end }}
{{- end }}
{{- $hosts := concat $names $ips | sortAlpha | join "," }}

{{- $ca := (lookup "v1" "Secret" $namespace (print $name "-ca")).data }}
{{- $liveTls := lookup "v1" "Secret" $namespace (print $name "-tls") }}
{{- $guard := "" }}
{{- if not (or $ca (include "coterie.seesCluster" .)) }}
  {{- $guard = "\n# Each rendering without a cluster makes new keys, which must not replace these. See security.existingSecrets.\nimmutable: true" }}
{{- end }}
{{- if not $ca }}
  {{- if $liveTls }}
    {{- fail (printf "The Secret %s-tls exists without %s-ca, and a new CA would lock out every client. Restore it, or set security.existingSecrets." $name $name) }}
  {{- end }}
  {{- $new := genCA (print $service " CA") $days }}
  {{- $ca = dict "ca.crt" (b64enc $new.Cert) "ca.key" (b64enc $new.Key) }}
{{- end }}
{{- $tls := $liveTls.data }}
{{- if ne $hosts (dig "metadata" "annotations" "coterie/hosts" "" $liveTls) }}
  {{- $new := genSignedCert "*.node.coterie" $ips $names $days (buildCustomCert (get $ca "ca.crt") (get $ca "ca.key")) }}
  {{- $tls = dict "ca.crt" (get $ca "ca.crt") "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end -}}
# No pod mounts this Secret. It signs a new certificate when security.hosts changes.
apiVersion: v1
kind: Secret
metadata:
  {{- include "coterie.metadata" (list . "-ca") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
type: Opaque{{ $guard }}
data: {{- toYaml $ca | nindent 2 }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "coterie.metadata" (list . "-tls") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    coterie/hosts: {{ quote $hosts }}
type: kubernetes.io/tls{{ $guard }}
data: {{- toYaml $tls | nindent 2 }}

{{- $live := (lookup "v1" "Secret" $namespace (print $name "-security")).data | default dict }}
{{- $builtIn := dict "kubectl" (list "admin") "prometheus" (list "monitor") "backup" (list "read" "monitor") }}
{{- $access := "" }}
{{- range $user, $roles := merge dict $builtIn (include "coterie.users" . | fromYaml) }}
  {{- $token := lookup "v1" "Secret" $namespace (print $name "-token-" $user) | dig "data" "token" "" | b64dec | trim }}
  {{- /* A removed user's Secret stays. Adding that user again must not revive the revoked token. */}}
  {{- $revoked := and $live (not (contains (printf "[users.%s]" $user) (get $live "access.toml" | b64dec))) }}
  {{- if or (not $token) $revoked }}
    {{- $token = print "cot_" (randBytes 32 | sha256sum) }}
  {{- end }}
  {{- $access = printf "%s[users.%s]\nroles = %s\ntokens = [\"sha256:%s\"]\n" $access $user (toJson $roles) (sha256sum $token) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "coterie.metadata" (list $ (print "-token-" $user)) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
type: Opaque{{ $guard }}
data:
  token: {{ b64enc $token }}
  {{- if not (hasKey $builtIn $user) }}
  ca.crt: {{ get $tls "ca.crt" }}
  {{- end }}
{{- end }}
{{- /* Values that were merely left out must not revoke a token, or give it other roles. */}}
{{- range regexFindAll `\[users\.[a-z0-9-]+\]\nroles = .*` (get $live "access.toml" | b64dec) -1 }}
  {{- $user := regexFind `^[^\]]+` . | trimPrefix "[users." }}
  {{- if not (or (hasKey $builtIn $user) (hasKey $.Values.security.users $user) (contains . $access)) }}
    {{- fail (printf "The cluster has the user %s, but security.users does not. Pass your values again, or set security.users.%s=\"\" to revoke its token." $user $user) }}
  {{- end }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "coterie.metadata" (list . "-security") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
type: Opaque{{ $guard }}
data:
  gossip.keys: {{ get $live "gossip.keys" | default (randBytes 32 | b64enc) }}
  access.toml: {{ b64enc $access }}
{{- end }}
