{{- $name := .Release.Name -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  {{- if include "ottla.secured" . }}
  annotations: {ottla/secured: "true"}
  {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true    # the nodes must find each other before the first one is ready
  selector: {app: {{ quote $name }}}
  ports:
    - {name: http, port: 7080}
    - {name: kafka, port: 9092}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
spec:
  selector: {app: {{ quote $name }}}
  ports:
    - {name: http, port: 7080}
    - {name: kafka, port: 9092}
{{- if .Values.external.domain }}
{{- range $number := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $name $number }}
{{- $dns := dict "external-dns.alpha.kubernetes.io/hostname" (print $pod "." $.Values.external.domain) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  annotations: {{ merge $dns $.Values.external.annotations | include "ottla.strings" }}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local    # keeps the clients' addresses for permissions, quotas and the audit log
  publishNotReadyAddresses: true    # a node leads partitions before it is settled
  {{- with $.Values.external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {statefulset.kubernetes.io/pod-name: {{ $pod }}}
  ports:
    - {name: http, port: 7080, targetPort: 7081}
    - {name: kafka, port: 9092, targetPort: 9093}
{{- end }}
{{- end }}
