apiVersion: v1
kind: Secret
metadata: {name: users}
stringData: {auth: "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="} # The password is "secret".
---
apiVersion: causeway.io/v1
kind: RoutePolicy
metadata: {name: pay}
spec:
  targetRefs: [{kind: Service, name: pay}]
  basicAuth: {secretRef: {name: users}, userHeader: X-User}
  directClients: [{podSelector: {matchLabels: {app: scraper}}}]
