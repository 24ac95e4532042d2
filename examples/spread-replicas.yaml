# A patch for a Deployment whose pods are labelled `app: blog`. It requires two replicas in different
# homes. See docs/apps/deploy.md.
spec:
  replicas: 2
  template:
    spec:
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {app: blog}}
          # During a rollout, the pods of the previous version do not count.
          matchLabelKeys: [pod-template-hash]
