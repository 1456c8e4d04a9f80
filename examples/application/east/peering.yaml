# Connects east to west. See docs/use/application.md.
apiVersion: causeway.io/v1
kind: Peering
metadata: {name: west}
spec:
  endpoints: [nodes.west.example.com]
  secretRef: {name: peering}
