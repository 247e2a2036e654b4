{{/* The protocol of port 7400. It is also the port's name, from which proxies infer the protocol. */}}
{{- define "woodpecker.http" }}{{ if .Values.tls.http }}https{{ else }}http{{ end }}{{ end }}

{{/* The defaults are repeated here, because --reuse-values ignores those of a newer chart. */}}
{{- define "woodpecker.autoscaling" }}
{{- mergeOverwrite (dict "minMembers" 2 "maxMembers" 8 "cpuPercent" 60) (.Values.autoscaling | default dict) | toJson }}
{{- end }}

{{/* Volumes are found by this name, so its default can never change. */}}
{{- define "woodpecker.name" }}{{ .Values.fullnameOverride | default .Release.Name }}{{ end }}

{{/*
The default cannot follow the release's name, because installed releases rely on it, and a
renderer without access to the cluster cannot tell those from new ones.
*/}}
{{- define "woodpecker.secret" }}
{{- if and .Release.IsInstall (not .Values.existingSecret) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $other := .metadata.name }}
{{- $member := first .spec.template.spec.containers }}
{{- if and (eq $member.name "woodpecker") (ne $other (include "woodpecker.name" $)) }}
{{- range $member.envFrom }}
{{- if eq (dig "secretRef" "name" "" .) "woodpecker" }}
{{- fail (printf "the StatefulSet %s already uses the Secret woodpecker, so this release would join its cluster: set existingSecret to a Secret with another store, or to woodpecker if it should join" $other) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- .Values.existingSecret | default "woodpecker" }}
{{- end }}

{{/* Takes defaults and a value, whose keys replace them. A deep merge would mix two seccomp profiles. */}}
{{- define "woodpecker.overlay" }}
{{- $result := first . }}
{{- range $key, $value := last . }}
{{- $_ := set $result $key $value }}
{{- end }}
{{- toYaml $result }}
{{- end }}

{{- define "woodpecker.resources" }}
{{- $given := .Values.resources | default dict }}
{{- $memory := ($given.limits).memory | default ($given.requests).memory | default .Values.memory }}
{{- $requests := dict "cpu" (($given.limits).cpu | default .Values.cpu | toString) "memory" $memory }}
{{- mergeOverwrite (dict "requests" $requests "limits" (dict "memory" $memory)) $given | toYaml }}
{{- end }}
