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
  name: {{ .Release.Name }}-console
spec:
  selector: {app: {{ .Release.Name }}}
  # A login is valid for 12 hours, and only on the member that accepted it.
  sessionAffinity: ClientIP
  sessionAffinityConfig:
    clientIP: {timeoutSeconds: 43200}
  ports:
    - {name: {{ include "woodpecker.http" . }}, port: 7400}
{{- else }}
{{- range $name := list "hosts" "write" "behindTlsProxy" }}
{{- if get ($.Values.console | default dict) $name }}
{{- fail (printf "console.%s needs console.enabled=true" $name) }}
{{- end }}
{{- end }}
{{- end }}
