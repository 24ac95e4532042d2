# MetalLB's layer 2 mode. Its own resources are declared in metallb.rs.
apiVersion: v1
kind: ServiceAccount
metadata: {name: metallb, namespace: metallb-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: metallb}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: metallb, namespace: metallb-system}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: controller, namespace: metallb-system}
spec:
  selector: {matchLabels: {app: metallb, component: controller}}
  template:
    metadata: {labels: {app: metallb, component: controller}}
    spec:
      serviceAccountName: metallb
      containers:
        - name: controller
          image: IMAGE(quay.io/metallb/controller)
          imagePullPolicy: Never
          args: [--port=0, --webhook-mode=disabled]
          env:
            - {name: METALLB_NAMESPACE, value: metallb-system}
            - {name: METALLB_DEPLOYMENT, value: controller}
            - {name: METALLB_ML_SECRET_NAME, value: memberlist}
            - {name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: speaker, namespace: metallb-system}
spec:
  selector: {matchLabels: {app: metallb, component: speaker}}
  template:
    metadata: {labels: {app: metallb, component: speaker}}
    spec:
      serviceAccountName: metallb
      hostNetwork: true
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists}]
      containers:
        - name: speaker
          image: IMAGE(quay.io/metallb/speaker)
          imagePullPolicy: Never
          args: [--port=0]
          securityContext: {capabilities: {drop: [ALL], add: [NET_RAW]}}
          env:
            - {name: METALLB_NAMESPACE, value: metallb-system}
            - {name: METALLB_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            # The speakers tell one another that they live, over the mesh.
            - {name: METALLB_ML_BIND_ADDR, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: METALLB_ML_LABELS, value: "app=metallb,component=speaker"}
            - {name: METALLB_ML_SECRET_KEY_PATH, value: /etc/memberlist}
          volumeMounts: [{name: memberlist, mountPath: /etc/memberlist, readOnly: true}]
      volumes:
        - name: memberlist
          secret: {secretName: memberlist}
