# PostgreSQL, with a primary in east and a replica in west.
# See docs/use/application.md.
apiVersion: v1
kind: Service
metadata:
  name: db
  namespace: store
  annotations:
    service.cilium.io/global: "true"
    causeway.io/failover: east,west
    causeway.io/failover-strict: "true"
spec:
  selector: {app: db}
  ports: [{name: postgres, port: 5432}]
---
# The replica's source. Through "db", it would connect to itself while east is down.
apiVersion: v1
kind: Service
metadata:
  name: db-east
  namespace: store
  annotations:
    service.cilium.io/global: "true"
    causeway.io/only-clusters: cluster=east
spec:
  selector: {app: db}
  ports: [{name: postgres, port: 5432}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: db, namespace: store}
data:
  postgresql.conf: |
    listen_addresses = '*'
    hba_file = '/config/pg_hba.conf'
    # How far the replica may fall behind while it cannot reach the primary.
    wal_keep_size = 512MB
  pg_hba.conf: |
    local all         postgres     peer
    host  all         postgres all scram-sha-256
    host  replication postgres all scram-sha-256
  start.sh: |
    set -eu
    if [ ! -d "$PGDATA" ]; then
      # An interrupted attempt must not look like a database.
      new=$PGDATA.new
      rm -rf "$new"
      if [ -z "$SOURCE" ]; then
        echo "$PGPASSWORD" | initdb --auth=scram-sha-256 --pwfile=/dev/stdin "$new"
      else
        until pg_basebackup -h "$SOURCE" -D "$new" --write-recovery-conf --checkpoint=fast; do sleep 2; done
      fi
      mv "$new" "$PGDATA"
    fi
    # fsGroup makes it group-writable at each mount, which PostgreSQL rejects.
    chmod 0700 "$PGDATA"
    exec postgres -c config_file=/config/postgresql.conf -c cluster_name="$CLUSTER"
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: store}
spec:
  # It has no "replicas", so applying this file does not start a stopped primary.
  serviceName: db
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 2Gi}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
      - name: postgres
        image: postgres:15
        command: [sh, /config/start.sh]
        env:
        - name: CLUSTER
          valueFrom: {configMapKeyRef: {name: cluster, key: name}}
        - name: SOURCE
          valueFrom: {configMapKeyRef: {name: cluster, key: db-source}}
        - name: PGPASSWORD
          valueFrom: {secretKeyRef: {name: db, key: password}}
        - {name: PGCONNECT_TIMEOUT, value: "10"}
        - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
        readinessProbe: {exec: {command: [pg_isready]}, periodSeconds: 5, timeoutSeconds: 5}
        volumeMounts:
        - {name: data, mountPath: /var/lib/postgresql/data}
        - {name: socket, mountPath: /var/run/postgresql}
        - {name: config, mountPath: /config, readOnly: true}
      volumes:
      - {name: socket, emptyDir: {}}
      - {name: config, configMap: {name: db}}
