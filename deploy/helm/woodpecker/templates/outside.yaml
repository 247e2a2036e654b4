{{- $name := include "woodpecker.name" . }}
{{- if .Values.outside.domain }}
{{- if not (or .Values.tls.existingSecret .Values.outside.trustedNetwork) }}
{{- fail "outside.domain would send messages unencrypted through load balancers: set tls.existingSecret, or outside.trustedNetwork=true if they are internal and their network is trusted" }}
{{- end }}
{{- $scaling := include "woodpecker.autoscaling" . | fromJson }}
{{- range until (int (ternary $scaling.maxMembers .Values.members (not (empty $scaling.enabled)))) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ . }}-outside
  {{- with $.Values.outside.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if $.Values.ipv6 }}
  ipFamilyPolicy: PreferDualStack
  {{- end }}
  type: LoadBalancer
  # A member can lead partitions a few seconds before its journal is ready.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $name }}-{{ . }}}
  ports:
    - {name: kafka-outside, port: 9094}
{{- end }}
{{- end }}
