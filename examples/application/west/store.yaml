# The store's namespace and settings in west. See docs/use/application.md.
apiVersion: v1
kind: Namespace
metadata: {name: store}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: cluster, namespace: store}
data:
  name: west
  # PostgreSQL copies its database from this Service, and is a replica.
  db-source: db-east
