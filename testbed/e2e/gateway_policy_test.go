package e2e

import (
	"bytes"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// The policies follow the steps of Cilium's "Ingress and Network Policy Example".
func TestGatewayObeysClusterwidePolicies(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	b := announceBed{policyBed: newPolicyBed(t, testbed.Options{Clusters: []string{"east"}, Nodes: 2})}
	b.world = b.outsider("east")
	pod := b.party("east/default/client", "node2")
	b.server("east", "node1", "server")
	_, err := b.agent("east").ApplyServices(t.Context(), []byte(shop))
	b.must(err)

	unused := b.world.v4.As4()
	unused[3] = 200
	vip := netip.AddrFrom4(unused)
	gateway := func(stdin string, args ...string) string {
		var out bytes.Buffer
		_, err := b.bed.Exec(t.Context(), testbed.Target{Cluster: "east", Node: "node1"},
			append([]string{"clustermesh", "gateway"}, args...), testbed.Stdio{In: strings.NewReader(stdin), Out: &out, Err: &out})
		b.must(err)
		return out.String()
	}
	expect := func(from *party, status int, explanation string) {
		t.Helper()
		b.awaitStatus(from, vip, "/", status)
		if out := gateway("", "explain", "http://"+vip.String(), "--source", from.v4.String()); !strings.Contains(out, explanation) {
			t.Errorf("gateway explain lacks %q:\n%s", explanation, out)
		}
	}
	apply := func(name, spec string) {
		t.Helper()
		b.apply("east", written("CiliumClusterwideNetworkPolicy", name, spec))
	}
	const gateways = `endpointSelector: {matchExpressions: [{key: "reserved:ingress", operator: Exists}]}, `
	const forwarded = "forwarded to a backend"

	t.Log(gateway(fmt.Sprintf(announcedGateway, vip), "apply", "-f", "-"))
	b.awaitStatus(b.world, vip, "/", http.StatusOK)

	apply("external-lockdown", "endpointSelector: {}, ingress: [{fromEntities: [cluster]}]")
	expect(b.world, http.StatusForbidden, "external-lockdown")
	expect(pod, http.StatusOK, forwarded)

	apply("allow-cidr", gateways+"ingress: [{fromCIDR: ["+b.world.v4.String()+"/32]}]")
	expect(b.world, http.StatusOK, forwarded)

	apply("backends", gateways+"egress: [{toEntities: [host]}]")
	expect(b.world, http.StatusForbidden, "gateways may not connect")
	apply("backends", gateways+"egress: [{toEntities: [cluster]}]")
	expect(b.world, http.StatusOK, forwarded)
}
