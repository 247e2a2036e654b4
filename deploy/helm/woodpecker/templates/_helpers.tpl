{{/* The protocol of port 7400. It is also the port's name, from which proxies infer the protocol. */}}
{{- define "woodpecker.http" }}{{ if .Values.tls.http }}https{{ else }}http{{ end }}{{ end }}

{{/* The defaults are repeated here, because --reuse-values ignores those of a newer chart. */}}
{{- define "woodpecker.autoscaling" }}
{{- mergeOverwrite (dict "minMembers" 2 "maxMembers" 8 "cpuPercent" 60) (.Values.autoscaling | default dict) | toJson }}
{{- end }}
