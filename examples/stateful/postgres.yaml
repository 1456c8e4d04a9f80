# A PostgreSQL primary in east and a standby in west, which authenticate each
# other with their SVIDs. See docs/use/examples.md#stateful-systems.
#
# The Service and its export come first, so that the first SVID has their names.
apiVersion: v1
kind: Service
metadata: {name: postgres, namespace: data}
spec:
  clusterIP: None
  # Members need each other's names before they are ready, and in a partition.
  publishNotReadyAddresses: true
  selector: {app: postgres}
  ports: [{name: postgres, port: 5432}]
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: postgres, namespace: data}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: postgres, namespace: data}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: postgres, namespace: data}
data:
  postgresql.conf: |
    listen_addresses = '*'
    hba_file = '/config/pg_hba.conf'
    ident_file = '/config/pg_ident.conf'
    ssl = on
    ssl_cert_file = '/svid/svid.pem'
    ssl_key_file = '/svid/svid_key.pem'
    ssl_ca_file = '/svid/bundles/west.causeway.pem'
    # How far the standby may fall behind in a partition.
    wal_keep_size = 1GB
    wal_sender_timeout = 20s
    wal_receiver_timeout = 20s
  pg_hba.conf: |
    local   all         postgres       peer
    hostssl replication replicator all cert map=svid
  pg_ident.conf: |
    # An SVID's common name is TRUST-DOMAIN:NAMESPACE:SERVICE-ACCOUNT.
    svid west.causeway:data:postgres replicator
  start.sh: |
    set -eu
    primary="host=postgres-0.east.postgres.data.svc.clusterset.local user=replicator connect_timeout=10
      sslmode=verify-full sslrootcert=/svid/bundles/east.causeway.pem
      sslcert=/svid/svid.pem sslkey=/svid/svid_key.pem"

    if [ ! -d "$PGDATA" ]; then
      # An interrupted attempt must not look like a database.
      new=$PGDATA.new
      rm -rf "$new"
      if [ "$CLUSTER" = east ]; then
        initdb --auth=reject "$new"
        echo 'CREATE ROLE replicator LOGIN REPLICATION' | postgres --single -D "$new" postgres
      else
        until pg_basebackup -d "$primary" -D "$new" --write-recovery-conf --checkpoint=fast; do sleep 2; done
      fi
      mv "$new" "$PGDATA"
    fi
    # fsGroup makes it group-writable at each mount, which PostgreSQL rejects.
    chmod 0700 "$PGDATA"

    # The server reads a renewed certificate only on a reload.
    seen=$(readlink /svid/..data)
    while sleep 5; do
      now=$(readlink /svid/..data)
      if [ "$now" != "$seen" ] && pg_ctl reload; then seen=$now; fi
    done &
    exec postgres -c config_file=/config/postgresql.conf
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres, namespace: data}
spec:
  replicas: 1
  serviceName: postgres
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: postgres}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 4Gi}}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      serviceAccountName: postgres
      # With fsGroup, the SVID's key has a mode that PostgreSQL accepts.
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
      - name: postgres
        image: postgres:15
        command: [sh, /config/start.sh]
        env:
        - name: CLUSTER
          valueFrom: {configMapKeyRef: {name: cluster, key: name}}
        - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
        readinessProbe: {exec: {command: [pg_isready]}, periodSeconds: 5, timeoutSeconds: 5}
        volumeMounts:
        - {name: data, mountPath: /var/lib/postgresql/data}
        - {name: socket, mountPath: /var/run/postgresql}
        - {name: config, mountPath: /config, readOnly: true}
        - {name: svid, mountPath: /svid, readOnly: true}
      volumes:
      - {name: socket, emptyDir: {}}
      - {name: config, configMap: {name: postgres}}
      - {name: svid, csi: {driver: csi.spiffe.io, readOnly: true}}
