# Gives each Service of the type LoadBalancer an address on one home's LAN. Install MetalLB first,
# and keep ServiceLB disabled. See docs/reference/add-ons.md.
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: home, namespace: metallb-system}
spec:
  # Free addresses, outside the router's DHCP range.
  addresses: ["192.168.1.200-192.168.1.209", "2001:db8:1::200-2001:db8:1::209"]
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: home, namespace: metallb-system}
spec:
  ipAddressPools: [home]
  interfaces: [uplink]
  # Only the nodes of that home. Each needs Ethernet, and `mode = "macvlan"` under [network].
  nodeSelectors:
    - matchLabels: {kubernetes.io/hostname: grumpy}
    - matchLabels: {kubernetes.io/hostname: sleepy}
