"""The Kubernetes manifest. A test keeps it equal to the defaults of the Helm chart in charts/ottla."""

import json

from ottla.client.version import VERSION

from .nodes import addresses

FOUNDERS = 3
"""The number of pods in ``--join``. A list of all pods would change when they are scaled, which restarts them all."""
TLS_NAMES = (
    "ottla",
    "ottla.$(POD_NAMESPACE)",
    "ottla.$(POD_NAMESPACE).svc",
    "ottla.$(POD_NAMESPACE).svc.cluster.local",
    "$(POD_NAME).ottla-nodes.$(POD_NAMESPACE).svc.cluster.local",
)
MANIFEST = """\
# Create the secret first:
#   head -c 32 /dev/urandom | base64 > cluster.key
#   head -c 18 /dev/urandom | base64 > admin.password
#   kubectl create secret generic ottla --from-file=cluster.key --from-file=admin.password
# A new cluster requires TLS and logins. An existing one keeps its mode, and needs no admin.password.
# Clients in the cluster use ottla:7080, and Kafka clients ottla:9092.
apiVersion: v1
kind: Service
metadata:
  name: ottla-nodes
  annotations: {{ottla/secured: "true"}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true    # the nodes must find each other before the first one is ready
  selector: {{app: ottla}}
  ports:
    - {{name: http, port: 7080}}
    - {{name: kafka, port: 9092}}
---
apiVersion: v1
kind: Service
metadata:
  name: ottla
spec:
  selector: {{app: ottla}}
  ports:
    - {{name: http, port: 7080}}
    - {{name: kafka, port: 9092}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ottla
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{app: ottla}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ottla
spec:
  replicas: {count}    # before you lower it, read "Scale down" in docs/guides/kubernetes-operations.md
  serviceName: ottla-nodes
  podManagementPolicy: Parallel    # no node is ready before the first three have formed the cluster
  persistentVolumeClaimRetentionPolicy: {{whenDeleted: Retain, whenScaled: Retain}}
  selector:
    matchLabels: {{app: ottla}}
  template:
    metadata:
      labels: {{app: ottla}}
    spec:
      enableServiceLinks: false    # its variables, such as OTTLA_PORT, would be taken for settings
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 180    # the node hands over its partitions, and syncs its logs
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {{type: RuntimeDefault}}
      affinity:
        podAntiAffinity:    # to try this on fewer machines, remove it
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{app: ottla}}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{app: ottla}}
      containers:
        - name: ottla
          image: {image}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {{drop: [ALL]}}
          command:
            - ottla
            - start
            - --data
            - /data/node
            - --advertise
            - $(POD_NAME).ottla-nodes.$(POD_NAMESPACE).svc
            - --join
            - {join}
            - --secret-file
            - /etc/ottla/cluster.key
            - --admin-password-file
            - /etc/ottla/admin.password
            - --set
            - inflight.bytes.max=268435456    # an eighth of the memory limit
            - --set
            - tls.names={tls_names}
          env:
            - name: POD_NAME
              valueFrom: {{fieldRef: {{fieldPath: metadata.name}}}}
            - name: POD_NAMESPACE
              valueFrom: {{fieldRef: {{fieldPath: metadata.namespace}}}}
          ports:
            - {{name: http, containerPort: 7080}}
            - {{name: kafka, containerPort: 9092}}
          livenessProbe:    # a node without a quorum is alive: to restart it would not help
            httpGet: {{path: /health/live, port: http}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:    # an update goes on to the next pod when the replicas of the last one are in sync again
            httpGet: {{path: /health/settled, port: http}}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:    # no limit of processor time: a node that is held up looks dead to the others
            requests: {{cpu: "1"}}
            limits: {{memory: 2Gi}}    # also the request
          volumeMounts:
            - {{name: data, mountPath: /data}}
            - {{name: secret, mountPath: /etc/ottla, readOnly: true}}
            - {{name: tmp, mountPath: /tmp}}
      volumes:
        - name: secret
          secret: {{secretName: ottla, defaultMode: 0400}}
        - name: tmp
          emptyDir: {{medium: Memory}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {{storage: 100Gi}}
"""


def manifest(count: int, image: str | None) -> str:
    """Return the manifest for ``count`` pods. Without ``image``, they use the image that the Compose file builds."""
    pods = tuple(f"ottla-{number}.ottla-nodes.$(POD_NAMESPACE).svc" for number in range(min(count, FOUNDERS)))
    return MANIFEST.format(
        count=count, image=json.dumps(image or f"ottla:{VERSION}"), join=addresses(pods), tls_names=",".join(TLS_NAMES)
    )
