#!/bin/sh
# Makes 100 gRPC calls on one connection from a cluster's web pod to stock, and
# counts their statuses. Five zero bytes are an empty gRPC message. curl repeats
# the URL for each number, and does not send the part after "#".
context=${1:?usage: grpc.sh CONTEXT}
head -c 5 /dev/zero |
	kubectl --context "$context" -n store exec -i deploy/web -c web -- \
		curl -sS --fail-early -m 5 --http2-prior-knowledge -H 'Content-Type: application/grpc' -H 'TE: trailers' \
		--data-binary @- -D - -o /dev/null 'http://stock/grpc.health.v1.Health/Check#[1-100]' |
	grep '^grpc-status' | sort | uniq -c
