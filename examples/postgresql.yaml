# PostgreSQL in three homes, for docs/apps/postgresql.md. It needs the CloudNativePG operator.
apiVersion: v1
kind: Namespace
metadata:
  name: database
  annotations:
    # Replaces an instance that has been lost for an hour, once a home without one can take it.
    hepto-node/failover: automatic
    hepto-node/failover-delay: 1h
---
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: db, namespace: database}
spec:
  # Add `imageName` as the guide says: the operator's default changes its major version over time.
  instances: 3
  storage: {size: 5Gi}
  # One instance in each home.
  affinity:
    podAntiAffinityType: required
    topologyKey: topology.kubernetes.io/zone
  postgresql:
    # A commit is confirmed once a second home has it. The operator promotes a replica only if it is
    # sure to have every such commit.
    synchronous: {method: any, number: 1, dataDurability: required, failoverQuorum: true}
    # The operator's default ends a WAL segment every five minutes. Commits then wait while its 16 MB
    # go to both replicas. Set a time again only if you archive the WAL.
    parameters: {archive_timeout: "0"}
  # This check stops a healthy primary instance that reaches neither the API server nor one of its
  # replicas. Enable it again if you remove `synchronous`, which keeps an isolated one from confirming commits.
  probes: {liveness: {isolationCheck: {enabled: false}}}
  # A pod that stops closes idle connections after this many seconds, instead of 180.
  smartShutdownTimeout: 10
