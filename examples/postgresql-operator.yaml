# A patch for the Deployment of the CloudNativePG operator, for docs/apps/postgresql.md. With two
# replicas in different homes, the operator survives any home. Its credentials control the cluster, so it
# stays on the masters.
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  template:
    spec:
      # The manifest's `Always` would keep it from restarting without its registry.
      containers: [{name: manager, imagePullPolicy: IfNotPresent}]
      nodeSelector: {node-role.kubernetes.io/control-plane: "true"}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels: {app.kubernetes.io/name: cloudnative-pg}
