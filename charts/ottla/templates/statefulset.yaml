{{- $name := .Release.Name }}
{{- /* The name of a Service is a DNS label, and a pod's revision label adds 11 characters to at most 63. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) }}
{{- fail (printf "The release name %s must begin with a letter, and have no dots and at most 52 characters." $name) }}
{{- end }}
{{- if not (regexMatch `(?i)^(([-a-z0-9]+\.)*[a-z][-a-z0-9]*\.?)?$` (.Values.external.domain | default "")) }}
{{- fail (printf "external.domain is %s, but must be a DNS domain such as ottla.example.com: clients connect to POD.DOMAIN." .Values.external.domain) }}
{{- end }}
{{- if hasKey .Values.podLabels "app" }}
{{- fail "podLabels has app, which the chart controls." }}
{{- end }}
{{- include "ottla.checkUpgrade" . }}
{{- $secret := .Values.secret.name | default $name }}
{{- if eq $secret .Values.secret.previous }}
{{- fail (printf "secret.name and secret.previous are both %s. Name two different Secrets." $secret) }}
{{- end }}
{{- $optionalSecrets := dict "previous" .Values.secret.previous "remote" .Values.remote.secret -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  {{- with include "ottla.valuesInUse" . }}
  annotations: {ottla/values: {{ quote . }}}
  {{- end }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  podManagementPolicy: Parallel    # no node is ready before the first three have formed the cluster
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app: {{ quote $name }}}
  template:
    metadata:
      labels: {{ merge (dict "app" $name) .Values.podLabels | include "ottla.strings" }}
      {{- with .Values.podAnnotations }}
      annotations: {{ include "ottla.strings" . }}
      {{- end }}
    spec:
      enableServiceLinks: false    # its variables, such as OTTLA_PORT, would be taken for settings
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 180    # the node hands over its partitions, and syncs its logs
      {{- if or .Values.serviceAccountName .Values.racks.enabled }}
      serviceAccountName: {{ .Values.serviceAccountName | default $name | quote }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{ include "ottla.strings" . }}
      {{- end }}
      {{- range $field, $value := pick .Values "imagePullSecrets" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        {{- if ne (toString .Values.userId) "auto" }}
        runAsUser: {{ int .Values.userId }}
        runAsGroup: {{ int .Values.userId }}
        fsGroup: {{ int .Values.userId }}
        {{- end }}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- if .Values.antiAffinity }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: {{ quote $name }}}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ quote .Values.racks.label }}
          whenUnsatisfiable: {{ .Values.racks.enabled | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {app: {{ quote $name }}}
      {{- if .Values.racks.enabled }}
      initContainers:
        - name: rack
          {{- include "ottla.container" . | nindent 10 }}
          command:
            - python
            - -c
            - |
              {{- .Files.Get "files/rack.py" | trim | nindent 14 }}
          env:
            - name: MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: LABEL, value: {{ quote .Values.racks.label }}}
          volumeMounts:
            - {name: api, mountPath: /api, readOnly: true}
            - {name: rack, mountPath: /rack}
      {{- end }}
      containers:
        - name: ottla
          {{- include "ottla.container" . | nindent 10 }}
          command:
            - ottla
            - start
            - --data
            - /data/node
            - --advertise
            - $(POD_NAME).{{ $name }}-nodes.$(POD_NAMESPACE).svc
            - --join
            - {{ include "ottla.join" . }}
            - --secret-file
            - /etc/ottla/cluster.key
            {{- if include "ottla.secured" . }}
            - --admin-password-file
            - /etc/ottla/admin.password
            {{- end }}
            {{- if .Values.racks.enabled }}
            - --config
            - /rack/ottla.toml
            {{- end }}
            {{- include "ottla.settings" . | trim | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            - {name: http, containerPort: 7080}
            - {name: kafka, containerPort: 9092}
          livenessProbe:    # a node without a quorum is alive: to restart it would not help
            httpGet: {path: /health/live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:    # an update goes on to the next pod when the replicas of the last one are in sync again
            httpGet: {path: /health/settled, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/ottla, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- range $volume, $source := $optionalSecrets }}
            {{- if $source }}
            - {name: {{ $volume }}, mountPath: /etc/ottla-{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- if .Values.racks.enabled }}
            - {name: rack, mountPath: /rack, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: secret
          secret: {secretName: {{ quote $secret }}, defaultMode: 0400}
        - name: tmp
          emptyDir: {medium: Memory}
        {{- range $volume, $source := $optionalSecrets }}
        {{- if $source }}
        - name: {{ $volume }}
          secret: {secretName: {{ quote $source }}, defaultMode: 0400}
        {{- end }}
        {{- end }}
        {{- if .Values.racks.enabled }}
        - name: rack
          emptyDir: {medium: Memory}
        - name: api    # only the init container gets a token
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
