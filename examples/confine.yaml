# Lets the pods of a namespace connect only to each other and to DNS. Pings and IPv6 link-local
# addresses are not covered. Add a rule under `egress` for each exception. See docs/apps/deploy.md.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: confine}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to: [{podSelector: {}}]
    - to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]
