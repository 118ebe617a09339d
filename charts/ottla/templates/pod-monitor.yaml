{{- if .Values.prometheus.enabled }}
{{- $secret := .Values.prometheus.secret | default (include "ottla.secured" . | empty | ternary "" (print .Release.Name "-prometheus")) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ include "ottla.strings" .Values.prometheus.labels }}
spec:
  selector:
    matchLabels: {app: {{ quote .Release.Name }}}
  podMetricsEndpoints:
    {{- range $job, $path := dict "ottla" "/metrics" "kafka" "/metrics/kafka" }}
    - port: http
      path: {{ $path }}
      interval: 15s
      relabelings:    # the job that the alerts and the dashboard expect, and an instance that survives a restart
        - {targetLabel: job, replacement: {{ $job }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- with $secret }}
      scheme: https
      authorization:
        credentials: {name: {{ quote . }}, key: token}
      tlsConfig:
        serverName: {{ quote $.Release.Name }}    # a name that every node's certificate has
        ca:
          secret: {name: {{ quote . }}, key: ca.pem}
      {{- end }}
    {{- end }}
{{- end }}
