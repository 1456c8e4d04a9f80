#!/bin/sh
# Writes a CA, and a wildcard certificate for the etcd members of each cluster,
# to the new directory etcd-tls. They are valid for a year.
set -eu
umask 077
mkdir etcd-tls
cd etcd-tls

request() { openssl req -nodes -newkey rsa:2048 "$@"; }

request -x509 -days 365 -subj /CN=etcd-ca -keyout ca.key -out ca.crt
for cluster in east west; do
    mkdir "$cluster"
    cp ca.crt "$cluster"
    cat >"$cluster.ext" <<END
subjectAltName = DNS:*.$cluster.etcd.data.svc.clusterset.local
extendedKeyUsage = serverAuth, clientAuth
END
    request -subj "/CN=etcd-$cluster" -keyout "$cluster/tls.key" |
        openssl x509 -req -days 365 -CA ca.crt -CAkey ca.key -CAcreateserial \
            -extfile "$cluster.ext" -out "$cluster/tls.crt"
done
