# A further claim of the release. gitea.rs replaces NAMESPACE, CLAIM and NODE.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: CLAIM
  labels: {app.kubernetes.io/name: gitea, app.kubernetes.io/instance: gitea, app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: gitea, meta.helm.sh/release-namespace: NAMESPACE, volume.kubernetes.io/selected-node: NODE}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
