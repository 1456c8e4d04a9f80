package e2e

import (
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Traffic through a node's own stack, under each plugin's routes and rules.
func TestProxiesWithoutPodCIDRs(t *testing.T) {
	testenv.Release(t, testenv.L7)
	parallel(t)
	for name, networks := range map[string]map[string]testbed.Network{
		"aws-aws":      {"east": testbed.NetworkAWS, "west": testbed.NetworkAWS},
		"calico-azure": {"east": testbed.NetworkCalico, "west": testbed.NetworkAzure},
		"azure-cni":    {"east": testbed.NetworkAzure},
	} {
		t.Run(name, func(t *testing.T) {
			b := policyBed{newMeshOf(t, testbed.Options{NetworkOf: networks, SameRanges: true, Encryption: identity.EncryptInterCluster})}
			service, err := url.Parse(b.shop)
			b.must(err)
			shopIP := netip.MustParseAddr(service.Host)
			client := &testbed.PodStatus{Cluster: "east", Name: "client"}
			other := b.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: "other", Labels: map[string]string{"app": "other"}, Command: []string{"sleep", "infinity"}})
			status := func(from, url string) string {
				out, _ := run(b.T, b.bed, from, "curl", "-so", "/dev/null", "-m", "5", "-w", "%{http_code}", url)
				return out
			}
			allServe := func(what string) {
				b.eventually(what, func() string {
					by, proxied := b.servers(client, shopIP)
					if n := len(by); n != 40 || len(slices.Compact(slices.Sorted(slices.Values(by)))) != 4 || !proxied {
						return fmt.Sprintf("served by %v; through the proxy: %v", by, proxied)
					}
					return ""
				})
			}
			// fromBoth applies a rule to the servers of both clusters.
			fromBoth := func(b policyBed, policy string) {
				b.apply("east", policy)
				b.apply("west", policy)
			}

			b.part("nodes", func(b policyBed) {
				for from, to := range map[string]string{"east": "west", "west": "east"} {
					pod := b.party(to+"/default/echo", "node2")
					far := partyAt(pod.name, pod.netns, b.aliasIn(from, to, pod.v4))
					node := b.node(from, 0)
					b.happen(attempt{node, far, "7001", true}, attempt{node, far, "7001/udp", true})
				}
			})

			b.declare(l7Shop(""), "east", "west")
			allServe("every backend at L7")
			b.part("L7 keeps the client's identity", func(b policyBed) {
				fromBoth(b, about("shop", "ingress: [{from: [{podSelector: {matchLabels: {app: client, io.cilium.k8s.policy.cluster: east}}}]}]"))
				allServe("every backend under a policy")
				for range 4 {
					if got := status("east/pod:"+other.Name, service.String()); got == "200" {
						b.Error("a client that no policy admits is served")
					}
				}
			})
			b.declare(shop, "east", "west")

			b.part("HTTP rules", func(b policyBed) {
				const rules = `toPorts: [{ports: [{port: "8080"}], rules: {http: [{path: /public}]}}]`
				for _, policy := range []string{ciliumAbout("client", "egress: [{"+rules+"}]"), ciliumAbout("shop", "ingress: [{"+rules+"}]")} {
					fromBoth(b, policy)
					b.eventually("the rules are in force", func() string {
						for range 12 {
							if got := status("east/pod:client", service.String()+"public") + status("east/pod:client", service.String()+"private"); got != "200403" {
								return "the statuses are " + got
							}
						}
						return ""
					})
					b.deleteAll()
				}
			})

			b.part("gateway", func(b policyBed) {
				fromBoth(b, ciliumAbout("shop", "ingress: [{fromEntities: [ingress]}]"))
				e := newEdge(b.mesh)
				e.applyObjects(httpsGateway + "---\n" + e.secret(1))
				e.route(0, "shop")
				served := map[string]bool{}
				e.await("every backend serves the gateway", func(r *http.Response) bool {
					served[r.Header.Get(testbed.ServedByHeader)] = true
					return len(served) == 4
				})
			})

			b.part("host firewall", func(b policyBed) {
				b.apply("east", written("CiliumClusterwideNetworkPolicy", "firewall", "nodeSelector: {}, ingress: [{fromEntities: [host]}], egress: [{toEntities: [host]}]"))
				b.server("west", "node1", "late")
				(&mesh{T: b.T, bed: b.bed, shop: service.String()}).waitBackends(5)
				if out, code := run(b.T, b.bed, "east/node1", "clustermesh", "peers"); code != 0 || strings.Contains(out, "unreachable") {
					b.Errorf("the firewall cuts the mesh: %s", out)
				}
			})
		})
	}
}

// Nodes and clusters that die are noticed as soon without pod CIDRs.
func TestScenariosWithoutPodCIDRs(t *testing.T) {
	testenv.Release(t, testenv.Scenarios)
	testenv.Measures(t)
	for _, network := range []testbed.Network{testbed.NetworkAWS, testbed.NetworkCalico} {
		t.Run(string(network), func(t *testing.T) {
			files := slices.DeleteFunc(scenarioFiles(t), func(s *testbed.Scenario) bool {
				return !slices.Contains([]string{"node-kill.txt", "cluster-kill.txt", "agent-kill.txt"}, s.Name)
			})
			for _, s := range files {
				s.Setup.SameRanges = true
				s.Setup.Network = network
			}
			runScenarios(t, files)
		})
	}
}
