{{/* The protocol of port 7400. It is also the port's name, from which proxies infer the protocol. */}}
{{- define "woodpecker.http" }}{{ if .Values.tls.http }}https{{ else }}http{{ end }}{{ end }}
