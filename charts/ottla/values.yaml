# docs/reference/helm.md describes each value.
image: ""    # default: ottla:VERSION
imagePullSecrets: []
replicas: 3    # before you lower it: ottla node decommission
decommissioned: ""    # the pod that an upgrade may remove
confirmRevision: 0    # the revision that skips the upgrade checks
secret:
  name: ""    # an existing Secret with the keys cluster.key and admin.password. Default: the name of the release
  previous: ""    # a second one, while the secret is changed
storage:
  size: 100Gi
  className: ""
resources:    # no CPU limit: a node that is throttled looks dead to the others
  requests: {cpu: "1"}
  limits: {memory: 2Gi}    # also the request. An eighth of it is the memory budget
racks:
  enabled: false
  label: topology.kubernetes.io/zone
tls:
  names: []
clusterDomain: cluster.local
external:
  domain: ""    # gives each pod a load balancer, which clients reach as POD.DOMAIN
  annotations: {}
  sourceRanges: []
remote:
  url: ""
  endpoint: ""
  region: ""
  secret: ""    # an existing Secret with the key credentials
prometheus:
  enabled: false
  labels: {}
  secret: ""    # in mode on: an existing Secret with the keys token and ca.pem. Default: RELEASE-prometheus
settings: {}    # of the nodes, such as num.partitions: 12
antiAffinity: true
nodeSelector: {}
tolerations: []
userId: 1000    # auto on OpenShift
priorityClassName: ""
podLabels: {}
podAnnotations: {}
serviceAccountName: ""
extraVolumes: []
extraVolumeMounts: []
