{{- $name := include "woodpecker.name" . }}
{{- $scaling := include "woodpecker.autoscaling" . | fromJson }}
{{- /* Helm would create the autoscaler before the StatefulSet is refused, and then leave it running. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if eq (empty .spec.volumeClaimTemplates) (empty $scaling.enabled) }}
{{- fail "autoscaling.enabled cannot change in an installed release, because it decides whether members have volumes: see `woodpecker docs autoscaling`" }}
{{- end }}
{{- end }}
{{- if $scaling.enabled }}
{{- if gt (int $scaling.minMembers) (int $scaling.maxMembers) }}
{{- fail "autoscaling.minMembers is above autoscaling.maxMembers: change one of them" }}
{{- end }}
{{- if and ((.Values.resources).limits).cpu (not ((.Values.resources).requests).cpu) }}
{{- fail "the autoscaler's target is a share of the request: with resources.limits.cpu, set resources.requests.cpu to one core for each worker" }}
{{- end }}
{{- range .Values.extraArgs }}
{{- if regexMatch "^--dir(=|$)" . }}
{{- fail "extraArgs cannot have --dir with autoscaling, which removes members without draining their journals" }}
{{- end }}
{{- end -}}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ $name }}}
  minReplicas: {{ $scaling.minMembers }}
  maxReplicas: {{ $scaling.maxMembers }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ $scaling.cpuPercent }}}
    {{- if $scaling.whenSlowed }}
    # The target is an average over the pods, and one slowed channel must exceed it at any size.
    - type: Pods
      pods:
        metric: {name: woodpecker_stream_slowed_channels}
        target: {type: AverageValue, averageValue: {{ max 1 (div 800 $scaling.maxMembers) }}m}
    {{- end }}
    {{- with $scaling.sessionsPerMember }}
    - type: Pods
      pods:
        metric: {name: woodpecker_kafka_producer_sessions}
        target: {type: AverageValue, averageValue: "{{ int64 . }}"}
    {{- end }}
  behavior:
    # Logs are split only after a minute with the same members, so steps must be further apart.
    scaleUp:
      stabilizationWindowSeconds: 60
      policies: [{type: Percent, value: 100, periodSeconds: 180}]
    scaleDown:
      stabilizationWindowSeconds: 600
      policies: [{type: Pods, value: 1, periodSeconds: 180}]
{{- end }}
