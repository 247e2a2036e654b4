{{- $name := include "woodpecker.name" . }}
{{- $secret := include "woodpecker.secret" . }}
{{- /* With --reuse-values, the values that an older chart lacked are missing. */}}
{{- $mountSecret := ne (toString .Values.mountSecret) "false" }}
{{- $settleSeconds := .Values.settleSeconds | default 30 }}
{{- $any := ternary "[::]" "0.0.0.0" (not (empty .Values.ipv6)) }}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail "enabled=false works only in a parent chart that names it as this dependency's condition" }}
{{- end }}
{{- $http := include "woodpecker.http" . }}
{{- $scaling := include "woodpecker.autoscaling" . | fromJson }}
{{- if and .Values.tls.http (not .Values.tls.existingSecret) }}
{{- fail "tls.http needs a certificate: set tls.existingSecret" }}
{{- end }}
{{- $oauth := .Values.oauth | default dict }}
{{- range $key, $value := omit $oauth "issuers" }}
{{- if and $value (not (and $oauth.issuer $oauth.audiences)) }}
{{- fail (printf "oauth.%s needs both oauth.issuer and oauth.audiences" $key) }}
{{- end }}
{{- end }}
{{- if and $oauth.issuer (not .Values.tls.existingSecret) }}
{{- fail "oauth.issuer needs tls.existingSecret, because members accept tokens only over TLS" }}
{{- end }}
{{- if and $oauth.issuers (not .Values.tls.existingSecret) }}
{{- fail "oauth.issuers needs tls.existingSecret, because members accept tokens only over TLS" }}
{{- end }}
{{- range .Values.extraArgs }}
{{- if hasPrefix "--http-tls" . }}
{{- fail "extraArgs cannot have --http-tls, because the probes must follow it: use tls.http" }}
{{- end }}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
spec:
  clusterIP: None
  {{- if $.Values.ipv6 }}
  ipFamilyPolicy: PreferDualStack
  {{- end }}
  # Members find one another before they are ready.
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: channels, port: 7300}
    - {name: journal, port: 7100}
    - {name: kafka, port: 9092}
    - {name: {{ $http }}, port: 7400}
---
# This address never changes, and leads only to members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-bootstrap
spec:
  {{- if $.Values.ipv6 }}
  ipFamilyPolicy: PreferDualStack
  {{- end }}
  selector: {app: {{ $name }}}
  ports:
    - {name: channels, port: 7300}
    - {name: kafka, port: 9092}
    - {name: {{ $http }}, port: 7400}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ $name }}}
{{- if $mountSecret }}
---
# The Secret can override these variables, unlike those of the pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-defaults
data:
  WOODPECKER_SECRET_FILE: /etc/woodpecker/secret/secret
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  {{- if not $scaling.enabled }}
  replicas: {{ required "members is missing: set it, or autoscaling.enabled" .Values.members }}
  {{- end }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  {{- if not $scaling.enabled }}
  # A journal may hold what is nowhere else yet.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  {{- end }}
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      {{- if hasKey .Values.podLabels "app" }}
      {{- fail "podLabels cannot set app, because the chart finds its pods by that label" }}
      {{- end }}
      labels:
        {{- merge (dict "app" $name) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- $scraping := dict "prometheus.io/scrape" "true" "prometheus.io/port" "7400" }}
        {{- if .Values.tls.http }}
        {{- $_ := set $scraping "prometheus.io/scheme" "https" }}
        {{- end }}
        {{- mergeOverwrite $scraping .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      # Kubernetes would otherwise set variables that begin with WOODPECKER_, as settings do.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      {{- if or .Values.separateMachines .Values.zones.only }}
      # Two members on one machine could lose acknowledged messages together. Remove this rule only
      # for a trial on a single machine, as with kind or minikube.
      affinity:
        {{- with .Values.zones.only }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: topology.kubernetes.io/zone, operator: In, values: {{ toJson . }}}
        {{- end }}
        {{- if .Values.separateMachines }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: {{ $name }}}
        {{- end }}
      {{- end }}
      {{- if .Values.zones.spread }}
      {{- if not $scaling.enabled }}
      # A volume ties its member to the zone in which it first starts, so this is a requirement too.
      # Remove it if your machines have no zone label, or the pods stay Pending.
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ if $scaling.enabled }}ScheduleAnyway{{ else }}DoNotSchedule{{ end }}
          labelSelector:
            matchLabels: {app: {{ $name }}}
      {{- end }}
      securityContext:
        {{- $pod := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
        {{- if not .Values.assignedUserId }}
        {{- $pod = merge $pod (dict "runAsUser" 10001 "fsGroup" 10001) }}
        {{- end }}
        {{- include "woodpecker.overlay" (list $pod .Values.podSecurityContext) | nindent 8 }}
      containers:
        - name: woodpecker
          image: {{ .Values.image | quote }}
          imagePullPolicy: IfNotPresent
          args:
            - up
            - --name=$(POD_NAME)
            {{- if not $scaling.enabled }}
            - --dir=/var/lib/woodpecker
            {{- else }}
            - --expected-nodes={{ $scaling.minMembers }}
            {{- end }}
            - --advertise=$(POD_NAME).{{ $name }}.$(POD_NAMESPACE).svc
            - "--host={{ trimAll "[]" $any }}"
            - --kafka={{ $any }}:9092
            {{- if .Values.outside.domain }}
            - --kafka=outside@{{ $any }}:9094=$(POD_NAME).$(OUTSIDE_DOMAIN):9094
            {{- end }}
            - --http={{ $any }}:7400
            {{- if .Values.tls.http }}
            - --http-tls=on
            {{- end }}
            {{- if (.Values.console).enabled }}
            {{- $service := printf "%s-console.%s.svc" $name .Release.Namespace }}
            - --console-hosts={{ prepend (.Values.console.hosts | default list) $service | join "," }}
            - --console={{ if .Values.console.write }}write{{ else }}read{{ end }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- if .Values.outside.domain }}
            - {name: OUTSIDE_DOMAIN, value: {{ .Values.outside.domain | quote }}}
            {{- end }}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            {{- if eq (len .Values.zones.only) 1 }}
            - {name: WOODPECKER_ZONE, value: {{ first .Values.zones.only | quote }}}
            {{- else }}
            # Kubernetes 1.35 copies this label from the machine. Before that, the zone stays unset,
            # so neither consumers nor the placement of replicas can take it into account.
            - name: WOODPECKER_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- if .Values.tls.existingSecret }}
            - {name: WOODPECKER_TLS_CA, value: /etc/woodpecker/tls/ca.crt}
            - {name: WOODPECKER_TLS_CERT, value: /etc/woodpecker/tls/tls.crt}
            - {name: WOODPECKER_TLS_KEY, value: /etc/woodpecker/tls/tls.key}
            {{- end }}
            {{- range $key, $value := dict "ISSUER" $oauth.issuer "AUDIENCE" (join "," $oauth.audiences) "USER_CLAIM" $oauth.userClaim "JWKS_URL" $oauth.jwksUrl "AUDIENCE_CLAIM" $oauth.audienceClaim "GROUPS_CLAIM" $oauth.groupsClaim }}
            {{- if $value }}
            - {name: WOODPECKER_STREAMING_OAUTH_{{ $key }}, value: {{ quote $value }}}
            {{- end }}
            {{- end }}
            {{- with $oauth.issuers }}
            - {name: WOODPECKER_STREAMING_OAUTH_ISSUERS, value: {{ toJson . | quote }}}
            {{- end }}
            {{- if $oauth.caConfigMap }}
            - {name: WOODPECKER_STREAMING_OAUTH_CA, value: /etc/woodpecker/oauth/ca.crt}
            {{- end }}
            {{- if (.Values.bucket).caConfigMap }}
            - {name: SSL_CERT_FILE, value: /etc/woodpecker/bucket/ca.crt}
            # The public authorities stay trusted.
            - {name: SSL_CERT_DIR, value: /etc/ssl/certs}
            {{- end }}
            # A new pod joins only if the ready members accept it, and then waits for DNS caches.
            - {name: ROLLOUT_READY_MEMBERS, value: "{{ $name }}-bootstrap.$(POD_NAMESPACE).svc:7400"}
            - {name: ROLLOUT_SETTLE_MS, value: "{{ mul $settleSeconds 1000 }}"}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          envFrom:
            {{- if $mountSecret }}
            - configMapRef: {name: {{ $name }}-defaults}
            {{- end }}
            - secretRef: {name: {{ quote $secret }}}
          ports:
            - {name: channels, containerPort: 7300}
            - {name: journal, containerPort: 7100}
            - {name: kafka, containerPort: 9092}
            {{- if .Values.outside.domain }}
            - {name: kafka-outside, containerPort: 9094}
            {{- end }}
            - {name: {{ $http }}, containerPort: 7400}
          startupProbe:
            httpGet: {path: /healthz, port: {{ $http }}{{ if .Values.tls.http }}, scheme: HTTPS{{ end }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          readinessProbe:
            httpGet: {path: /readyz, port: {{ $http }}{{ if .Values.tls.http }}, scheme: HTTPS{{ end }}}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: {{ $http }}{{ if .Values.tls.http }}, scheme: HTTPS{{ end }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A member sizes its buffers by the memory limit, so it requests all of it.
          resources:
            {{- include "woodpecker.resources" . | nindent 12 }}
          securityContext:
            {{- $container := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
            {{- include "woodpecker.overlay" (list $container .Values.securityContext) | nindent 12 }}
          volumeMounts:
            {{- if not $scaling.enabled }}
            - {name: journal, mountPath: /var/lib/woodpecker}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tls.existingSecret }}
            - {name: tls, mountPath: /etc/woodpecker/tls, readOnly: true}
            {{- end }}
            {{- if $oauth.caConfigMap }}
            - {name: oauth, mountPath: /etc/woodpecker/oauth, readOnly: true}
            {{- end }}
            {{- if $mountSecret }}
            - {name: secret, mountPath: /etc/woodpecker/secret, readOnly: true}
            {{- end }}
            {{- if (.Values.bucket).caConfigMap }}
            - {name: bucket, mountPath: /etc/woodpecker/bucket, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- if $mountSecret }}
        - name: secret
          secret:
            secretName: {{ quote $secret }}
            defaultMode: 0440
            # OLD_SECRET exists only while the secret is being rotated.
            optional: true
            items:
              - {key: WOODPECKER_SECRET, path: secret}
              - {key: OLD_SECRET, path: secret.old}
        {{- end }}
        {{- with (.Values.bucket).caConfigMap }}
        - name: bucket
          configMap: {name: {{ quote . }}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        {{- with $oauth.caConfigMap }}
        - name: oauth
          configMap: {name: {{ quote . }}}
        {{- end }}
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        - name: tmp
          emptyDir: {}
  {{- if not $scaling.enabled }}
  volumeClaimTemplates:
    - metadata:
        name: journal
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage }}
  {{- end }}
