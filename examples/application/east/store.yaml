# The store's namespace and settings in east. See docs/use/application.md.
apiVersion: v1
kind: Namespace
metadata: {name: store}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: cluster, namespace: store}
data:
  name: east
  # Without a source, PostgreSQL creates a database and is its primary.
  db-source: ""
