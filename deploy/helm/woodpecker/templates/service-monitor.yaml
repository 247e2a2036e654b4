{{- $name := include "woodpecker.name" . }}
{{- if (.Values.serviceMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- with .Values.serviceMonitor.labels }}
  labels: {{ toJson . }}
  {{- end }}
spec:
  selector:
    matchLabels: {app: {{ $name }}}
  endpoints:
    - port: {{ include "woodpecker.http" . }}
      scheme: {{ include "woodpecker.http" . }}
      {{- if .Values.tls.http }}
      tlsConfig:
        # Prometheus connects to each pod's IP address, which the certificate does not list.
        serverName: {{ $name }}
        ca:
          secret: {name: {{ quote .Values.tls.existingSecret }}, key: ca.crt}
      {{- end }}
      # The alerts expect one job for each cluster, with a name that begins with "woodpecker".
      relabelings:
        - {targetLabel: job, replacement: woodpecker/{{ .Release.Namespace }}/{{ $name }}}
{{- else if (.Values.serviceMonitor).labels }}
{{- fail "serviceMonitor.labels needs serviceMonitor.enabled=true" }}
{{- end }}
