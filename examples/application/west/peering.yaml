# Connects west to east. See docs/use/application.md.
apiVersion: causeway.io/v1
kind: Peering
metadata: {name: east}
spec:
  endpoints: [nodes.east.example.com]
  secretRef: {name: peering}
