#!/bin/sh
# Runs an SQL statement from a cluster's web pod, through the Service db.
context=${1:?usage: sql.sh CONTEXT STATEMENT}
statement=${2:?usage: sql.sh CONTEXT STATEMENT}
kubectl --context "$context" -n store exec deploy/web -c psql -- psql -Atc "$statement"
