# A namespace for a Git repository, with its backup settings. See docs/apps/gitops.md.
apiVersion: v1
kind: Namespace
metadata:
  name: blog
  annotations:
    hepto-node/backup-interval: 1h
    # Flux and Argo CD keep the namespace, and so its volumes, if it disappears from Git.
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
