# Traefik as an ingress controller, reachable only inside the cluster.
# See docs/use/examples.md#failover-behind-traefik.
apiVersion: v1
kind: Namespace
metadata: {name: example-traefik}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik, namespace: example-traefik}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: example-traefik}
rules:
- {apiGroups: [""], resources: [services, secrets, nodes], verbs: [get, list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: example-traefik}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: example-traefik}
subjects: [{kind: ServiceAccount, name: traefik, namespace: example-traefik}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: example-traefik}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: v1
kind: Service
metadata: {name: traefik, namespace: example-traefik}
spec:
  selector: {app: traefik}
  ports: [{name: web, port: 80, targetPort: 8000}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, namespace: example-traefik}
spec:
  selector: {matchLabels: {app: traefik}}
  template:
    metadata: {labels: {app: traefik}}
    spec:
      serviceAccountName: traefik
      securityContext: {runAsUser: 65532, runAsGroup: 65532}
      containers:
      - name: traefik
        image: traefik:v3.7
        command: [traefik]
        args:
        - --global.checkNewVersion=false
        - --global.sendAnonymousUsage=false
        - --entryPoints.web.address=:8000
        - --providers.kubernetesIngress.ingressClass=example-traefik
        - --ping
        readinessProbe: {httpGet: {path: /ping, port: 8080}, periodSeconds: 5, timeoutSeconds: 5}
