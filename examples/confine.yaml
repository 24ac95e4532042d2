# Lets the pods of a namespace connect only to each other, to DNS, and to the cluster's published
# sites. Pings and IPv6 link-local addresses are not covered. Add a rule under `egress` for each
# exception. See docs/apps/deploy.md.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: confine}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to: [{podSelector: {}}]
    - to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]
    # A request for a site's public name goes to Traefik's pod. With your own ingress controller,
    # select its pods instead.
    - to:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: hepto-ingress}}
          podSelector: {matchLabels: {app.kubernetes.io/instance: hepto-traefik}}
      # Its container uses the last two with the Gateway API.
      ports: [{port: 8000}, {port: 8443}, {port: 80}, {port: 443}]
