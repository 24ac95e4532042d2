apiVersion: v1
kind: Namespace
metadata: {name: guestbook}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
  namespace: guestbook
  # Selects the first node without pinning the pod, which would prevent a failover.
  annotations: {volume.kubernetes.io/selected-node: $NODE}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: guestbook}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: web
          image: $IMAGE
          command: [httpd, -f, -p, "8080", -h, /data]
          volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: guestbook}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: visitor, namespace: default}
spec:
  nodeName: $VISITOR_NODE
  terminationGracePeriodSeconds: 1
  containers:
    - name: visitor
      image: $IMAGE
      command: [sleep, 365d]
