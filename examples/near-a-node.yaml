# A patch for a Deployment. It keeps the pods within 50 ms of the node grumpy. See docs/apps/deploy.md.
spec:
  template:
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: round-trip-ms.hepto-node/grumpy, operator: Lt, values: ["51"]}
