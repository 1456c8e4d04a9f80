package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/miekg/dns"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// smallTables is a maps.connections with which a node ages in seconds.
const smallTables = 1024

// agedNode is the node whose tables the tests fill.
var (
	agedNode  = identity.NodeName{Cluster: "east", Node: "node1"}
	agedAgent = testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
)

// agedBed is a test-bed without Kubernetes, for tests of agedNode's tables.
type agedBed struct {
	policyBed
	east *testbed.ClusterState
}

func newAgedBed(t *testing.T, o testbed.Options) agedBed {
	t.Helper()
	testenv.Tools(t, "ip", "nft")
	bed := mustUp(t, o)
	return agedBed{policyBed{&mesh{T: t, bed: bed}}, &mustState(t, bed).Clusters[0]}
}

// ager returns the neighbor that ages a node. Its pods stay until the test ends.
func (m *mesh) ager(node identity.NodeName) *testbed.Ager {
	m.Helper()
	ager, err := m.bed.NewAger(m.Context(), node)
	m.inject(err)
	m.Cleanup(ager.Close)
	return ager
}

// age also checks that finished connections do not keep new ones out.
func (m *mesh) age(ager *testbed.Ager, o testbed.AgeOptions) {
	m.Helper()
	r, err := ager.Run(m.Context(), o)
	m.inject(err)
	m.Logf("%d connections in %.1f s, through tables for %d", r.Connections, r.Seconds, r.Capacity)
	for _, path := range r.Paths {
		// An overloaded machine may drop a few datagrams.
		if path.Failed > r.Connections/1000 {
			m.Errorf("the neighbor's connections fail: %+v", path)
		} else if path.Failed > 0 {
			m.Logf("%+v", path)
		}
	}
}

// resource returns one of the resources in agedNode's status.
func (b agedBed) resource(name string) api.ResourceUsage {
	b.Helper()
	status, err := b.agent("east").Status(b.Context())
	b.must(err)
	i := slices.IndexFunc(status.Resources, func(r api.ResourceUsage) bool { return r.Name == name })
	if i < 0 {
		b.Fatalf("status has no resource %s: %+v", name, status.Resources)
	}
	return status.Resources[i]
}

// quietPod starts a pod with the label app=NAME, whose sockets are the test's.
func (b agedBed) quietPod(cluster, node, name string) *party {
	b.Helper()
	pod := b.pod(testbed.PodSpec{
		Cluster: cluster, Node: node, Name: name, Labels: map[string]string{"app": name},
		Command: []string{"sleep", "infinity"},
	})
	return &party{name, b.bed.Internals().PodNS(cluster, name), pod.Address, pod.Address6}
}

// ips returns a party's IPs, one per family that it has.
func (p *party) ips() []netip.Addr {
	return slices.DeleteFunc([]netip.Addr{p.v4, p.v6}, func(a netip.Addr) bool { return !a.IsValid() })
}

func withPort(port uint16, ips ...netip.Addr) (all []netip.AddrPort) {
	for _, ip := range ips {
		all = append(all, netip.AddrPortFrom(ip, port))
	}
	return all
}

// applyEverywhere applies a Service in all clusters, and returns its IPs in east.
func (b agedBed) applyEverywhere(manifest string) (ips []netip.Addr) {
	b.Helper()
	for _, c := range mustState(b.T, b.bed).Clusters {
		results, err := b.agent(c.Name).ApplyServices(b.Context(), []byte(manifest))
		b.must(err)
		if c.Name == "east" {
			for _, ip := range results[0].ClusterIPs {
				ips = append(ips, addr(ip))
			}
		}
	}
	return ips
}

// serviceFor creates a global Service for a server, and returns its addresses in east.
func (b agedBed) serviceFor(server *idleServer, name string, port uint16, annotations string) []netip.AddrPort {
	b.Helper()
	return withPort(port, b.applyEverywhere(fmt.Sprintf(`{apiVersion: v1, kind: Service,
  metadata: {name: %s, annotations: {service.cilium.io/global: "true", %s}},
  spec: {ipFamilyPolicy: PreferDualStack, selector: {app: %s}, ports: [{port: %d, targetPort: %d}]}}`,
		name, annotations, server.name, port, idlePort))...)
}

// expose serves a Service's ports as node ports too, and at external IPs.
func (b agedBed) expose(service string, ips ...netip.Addr) {
	b.Helper()
	b.must(b.bed.Internals().ExposeService(b.Context(), b.east, lb.Name{Namespace: "default", Name: service}, ips...))
}

// serveName makes a pod resolve every name to one IP, and returns a function with
// which a client looks one up.
func (b agedBed) serveName(server *party, name string, ip netip.Addr) func(client *party) error {
	query := new(dns.Msg).SetQuestion(name+".", dns.TypeA)
	if ip.Is6() {
		query.SetQuestion(name+".", dns.TypeAAAA)
	}
	record, err := dns.NewRR(fmt.Sprintf("%s. 5 %s %s", name, dns.Type(query.Question[0].Qtype), ip))
	b.must(err)
	_, udp := b.listen(server, 53)
	go dns.ActivateAndServe(nil, udp, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		w.WriteMsg((&dns.Msg{Answer: []dns.RR{record}}).SetReply(query))
	}))
	return func(client *party) error {
		return host.InNS(client.netns, func() error {
			_, err := dns.Exchange(query, net.JoinHostPort(server.v4.String(), "53"))
			return err
		})
	}
}
