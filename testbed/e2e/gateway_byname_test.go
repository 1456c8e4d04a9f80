package e2e

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// The route serves every Host, so only the policy tells the names apart.
func TestGatewayByName(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	testenv.Tools(t, "curl")
	t.Parallel()
	b := restartBed{newMeshOf(t, testbed.Options{Nodes: 2})}
	vip, _ := b.gatewayElsewhere()
	wantStatus := func(name, want string) {
		t.Helper()
		b.eventually("status "+want+" for "+name, func() string {
			out, _ := run(t, b.bed, "east/pod:client", "curl", "-s", "--noproxy", "*", "--max-time", "2",
				"-w", " status %{http_code}", "-H", "Host: "+name, "http://"+vip.String()+"/")
			if !strings.Contains(out, " status "+want) {
				return "got " + out
			}
			return ""
		})
	}
	apply := func(annotation string) {
		policyBed(b).apply("east", written("CiliumNetworkPolicy",
			`login, annotations: {causeway.io/fqdn-gateways: "`+annotation+`"}`,
			`endpointSelector: {}, egress: [{toFQDNs: [{matchName: login.example}], toPorts: [{ports: [{port: "80"}]}]}]`))
	}
	wantStatus("admin.example", "200")
	apply("false")
	wantStatus("login.example", "000")
	apply("true")
	wantStatus("login.example", "200")
	wantStatus("admin.example", "403")
}
