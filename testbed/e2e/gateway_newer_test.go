package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

const listenerFiltersPatch = `[{"op": "add", "value": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
  "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/listeners/items/properties/filters"}]`

// A route that is attached to both listeners must not serve the filtered one's host
// through the other.
func TestKubernetesGatewayWithANewerCRD(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	parallel(t)
	bed := mustUp(t, testbed.Options{Clusters: []string{"east"}, Kubernetes: true, Gateway: true, NodeGrace: time.Hour})
	s := site{&kubeMesh{kube: &kube{T: t, bed: bed}, namespace: "default"}}
	s.create("east", sitePod("web", "web"), siteService("web", "web", "", ""), siteGateway,
		siteRoute("shop", "name: web"), siteRoute("admin", "name: web"))
	ip := s.addresses("gateway/edge", 2)[0]
	s.waitServers(ip, "admin.example", "web")

	awaitStatus := func(reported bool) {
		t.Helper()
		s.eventually(fmt.Sprintf("status names the field: %t", reported), func() string {
			out, code := run(t, bed, "east/node1", "clustermesh", "status", "--verbose")
			if code != 0 || strings.Contains(out, "spec.listeners[1].filters") != reported {
				return out
			}
			return ""
		})
	}

	s.in("east", "patch", "crd", "gateways.gateway.networking.k8s.io", "--type=json", "-p", listenerFiltersPatch)
	filtered := strings.Replace(siteGateway, "port: 80}",
		"port: 80}, {name: admin, protocol: HTTP, port: 80, hostname: admin.example, filters: {requests: [{type: ExternalAuth}]}}", 1)
	s.eventually("the API server knows the field", func() string {
		if _, err := s.try(filtered, "--context", "east", "apply", "-f", "-"); err != nil {
			return err.Error()
		}
		return ""
	})

	s.waitField("gateway/edge", `.status.listeners[1].conditions[?(@.type=="Accepted")].status`, "False")
	s.eventually("the filtered host is rejected", func() string {
		out, _ := run(t, bed, "world", "curl", "-s", "--noproxy", "*", "--max-time", "10", "-w", " %{http_code}",
			"-H", "Host: admin.example", fmt.Sprintf("http://%s/hostname", netip.AddrPortFrom(ip, 80)))
		if !strings.HasSuffix(out, " 500") {
			return "response: " + out
		}
		return ""
	})
	s.waitServers(ip, "shop.example", "web")
	awaitStatus(true)

	s.create("east", siteGateway)
	s.waitServers(ip, "admin.example", "web")
	awaitStatus(false)
}
