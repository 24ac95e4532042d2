# Requires a password from the Secret `users`, which holds an htpasswd file. It has no effect until
# an Ingress names it in an annotation. See docs/apps/publish.md.
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: password}
spec:
  basicAuth: {secret: users}
