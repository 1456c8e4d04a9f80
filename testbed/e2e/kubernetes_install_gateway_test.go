package e2e

import (
	"fmt"
	"strings"
	"testing"
)

const installedGateway = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: e2e-test-images/agnhost:2.53, args: [netexec]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata:
  name: plain
  annotations: {causeway.io/load-balancer-ips: 198.19.1.11}
spec:
  type: LoadBalancer
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec:
  gatewayClassName: causeway
  addresses: [{value: 198.19.1.10}]
  listeners: [{name: http, protocol: HTTP, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: web}]
  rules: [{backendRefs: [{name: web, port: 80}]}]
`

// A cluster without a network or Gateway API gets a gateway, loses it and gets it
// back, as docs/use/install.md describes.
func testInstalledGateway(t *testing.T, k *kube) {
	const gatewayIP, plainIP = "198.19.1.10", "198.19.1.11"
	serves := func(ip string, want bool) {
		t.Helper()
		k.eventually(fmt.Sprintf("%s serving: %t", ip, want), func() string {
			out, _ := run(t, k.bed, "world", "curl", "-sS", "--max-time", "3", "http://"+ip+"/hostname")
			if strings.HasPrefix(out, "web-") != want {
				return "the response is " + out
			}
			return ""
		})
	}
	generated := func() string {
		return k.kubectl("get", "services", "-A", "-l", "service.kubernetes.io/service-proxy-name=causeway-gateway", "-o", "name")
	}
	readsSecrets := func(account string) bool {
		out, _ := k.try("", "auth", "can-i", "list", "secrets", "-A", "--as", "system:serviceaccount:causeway-system:"+account)
		return strings.TrimSpace(out) == "yes"
	}

	if readsSecrets("causeway-agent") || !readsSecrets("causeway-controller") {
		t.Error("the controller, and only the controller, should read Secrets")
	}
	if _, err := k.try(installedGateway, "apply", "-f", "-"); err != nil {
		t.Fatal(err)
	}
	serves(gatewayIP, true)
	serves(plainIP, true)
	if generated() == "" {
		t.Error("the Gateway has no Service")
	}
	for line := range strings.Lines(k.must("upgrade", "--context", "east")) {
		if !strings.HasPrefix(line, "unchanged") && !strings.HasPrefix(line, "ready") && !strings.HasPrefix(line, "left") {
			t.Errorf("an upgrade without flags: %s", line)
		}
	}
	k.auditedPermissions("east") // Nothing was denied.

	k.must("upgrade", "--context", "east", "--gateway=false")
	serves(gatewayIP, false)
	serves(plainIP, true)
	if left := generated() + k.kubectl("get", "gatewayclasses,ingressclasses", "-o", "name"); left != "" || readsSecrets("causeway-controller") {
		t.Errorf("after --gateway=false the controller reads Secrets, or these are left: %s", left)
	}
	k.must("upgrade", "--context", "east", "--gateway")
	serves(gatewayIP, true)

	if out := k.must("uninstall", "--context", "east", "--yes"); strings.Contains(out, "warning") {
		t.Error("uninstall warned")
	}
	serves(gatewayIP, false)
	left := generated() + k.kubectl("get", "service", "plain", "-o", "jsonpath={.status.loadBalancer.ingress}") +
		k.kubectl("get", "all,roles,rolebindings", "-n", "causeway-system", "-o", "name") +
		k.kubectl("get", "clusterroles,clusterrolebindings,gatewayclasses,ingressclasses", "-l", "app.kubernetes.io/part-of=causeway", "-o", "name")
	if left != "" {
		t.Errorf("left after uninstall: %s", left)
	}
	k.kubectl("get", "httproute", "web") // The user's objects stay.
}
