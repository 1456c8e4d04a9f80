#!/bin/sh
# Sends 100 requests from a cluster's frontend to cart, and counts the responses
# by cluster. Each request has its own connection, unless you pass keep-alive.
context=${1:?usage: requests.sh CONTEXT [keep-alive]}
kubectl --context "$context" -n web exec deploy/frontend -- \
	curl -sS --fail-early -m 5 -w '\n' -H "Connection: ${2:-close}" 'http://cart.shop/?[1-100]' |
	sort | uniq -c
