{{- $name := include "woodpecker.name" . }}
{{- if (.Values.console).enabled }}
{{- if not (or .Values.tls.http .Values.console.behindTlsProxy) }}
{{- fail "console.enabled would send keys and messages unencrypted: set tls.http=true, or console.behindTlsProxy=true if a proxy terminates TLS" }}
{{- end }}
{{- range .Values.extraArgs }}
{{- if regexMatch "^--(http|console|console-hosts)(=|$)" . }}
{{- fail (printf "extraArgs cannot have %s together with console.enabled: use the values under console" .) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-console
spec:
  {{- if $.Values.ipv6 }}
  ipFamilyPolicy: PreferDualStack
  {{- end }}
  selector: {app: {{ $name }}}
  # A login is valid for 12 hours, and only on the member that accepted it.
  sessionAffinity: ClientIP
  sessionAffinityConfig:
    clientIP: {timeoutSeconds: 43200}
  ports:
    - {name: {{ include "woodpecker.http" . }}, port: 7400}
{{- else }}
{{- range $key := list "hosts" "write" "behindTlsProxy" }}
{{- if get ($.Values.console | default dict) $key }}
{{- fail (printf "console.%s needs console.enabled=true" $key) }}
{{- end }}
{{- end }}
{{- end }}
