package e2e

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"causeway/observe/api"
	"causeway/testbed"
)

// Every peer responds with its name at these ports. No policy has L7 rules for
// plainPort, which takes TCP and UDP.
const plainPort, httpPort, httpsPort = 6001, 8080, 8443

const diffDomain = ".lab.example"

// diffPeer is a pod, a node or an external host. It is a client and a server.
type diffPeer struct {
	*party
	// These are empty for an external host.
	cluster, node string
	sockets       *nodeSockets
	// resolved holds the names that it has resolved through the DNS proxy.
	resolved map[diffName]bool
}

type diffName struct {
	name string
	ipv6 bool
}

func (p *diffPeer) isPod() bool { return p.node != "" && !strings.HasPrefix(p.name, "node/") }

func (p *diffPeer) addresses() []netip.Addr {
	return slices.DeleteFunc([]netip.Addr{p.v4, p.v6}, func(a netip.Addr) bool { return !a.IsValid() })
}

// diffBed is two clusters with everything that a connection can pass through.
// Services and Gateways are in east.
type diffBed struct {
	policyBed
	pods, nodes, outsiders []*diffPeer
	dns                    *diffPeer
	// resolvers are the pods that get DNS and FQDN rules.
	resolvers []*diffPeer
	// zone maps names to the targets at their addresses.
	zone    map[string]*diffTarget
	targets []*diffTarget
	agents  map[string]*api.Client // by CLUSTER/NODE
	// origin is the servers' certificate, and terminating that of inspection.
	origin, terminating signedPair
	// gatewayIP and poolIP are announced; announcer has poolIP.
	gatewayIP, poolIP netip.Addr
	announcer         string
	applied           diffPolicies
}

func newDiffBed(t *testing.T, o testbed.Options) *diffBed {
	later := time.Now().Add(time.Hour)
	b := &diffBed{
		policyBed: policyBed{&mesh{T: t, bed: mustUp(t, o)}}, agents: map[string]*api.Client{},
		origin: newSignedPair(t, later, "*"+diffDomain), terminating: newSignedPair(t, later, "*"+diffDomain),
	}
	for _, cluster := range []string{"east", "west"} {
		b.addCluster(cluster)
	}
	b.pods = []*diffPeer{
		b.addPod("east/red/a", "node1", "tier=web", "shared=yes"), b.addPod("east/red/b", "node2", "tier=db", "shared=yes"),
		b.addPod("east/blue/c", "node1", "tier=db"), b.addPod("east/blue/d", "node2", "tier=web"),
		b.addPod("west/red/e", "node1", "tier=web", "shared=yes"), b.addPod("west/blue/f", "node2", "tier=db"),
	}
	if len(o.DropPodIPs) > 0 {
		b.pods = append(b.pods, b.addPod("east/red/g", filteredNode, "tier=web"))
	}
	b.dns = b.addPod("east/kube-system/dns", "node2")
	b.resolvers = []*diffPeer{b.named("a"), b.named("d"), b.named("e")}
	b.addTargets()
	b.serveZone()
	b.awaitTargets()
	return b
}

// awaitNativePair waits until east tunnels only to and from filteredNode. No
// policy may block the probes, or the test would compare only tunneled packets.
func (b *diffBed) awaitNativePair() {
	b.Helper()
	for node, native := range map[string]int{"node1": 1, "node2": 1, filteredNode: 0} {
		b.eventually("the routing of east/"+node, func() string {
			s, err := b.agents["east/"+node].Status(b.Context())
			b.must(err)
			if r := s.Routing; r == nil || r.Native != native || r.Tunneled != 2-native {
				return fmt.Sprintf("%+v, under:\n%s", r, b.applied)
			}
			return ""
		})
	}
}

func (b *diffBed) addCluster(cluster string) {
	manifests := []string{"{apiVersion: v1, kind: Namespace, metadata: {name: blue, labels: {team: x}}}"}
	// If both ends inspect, the client's proxy gets the terminating certificate.
	trusted := b.origin.ca + b.terminating.ca
	for _, namespace := range []string{"red", "blue"} {
		manifests = append(manifests, secretWith("origin, namespace: "+namespace, "ca.crt", trusted),
			b.terminating.secret("pair, namespace: "+namespace))
	}
	b.apply(cluster, manifests...)
	for i, node := range b.nodesOf(cluster) {
		p := &diffPeer{party: b.node(cluster, i), cluster: cluster, node: node, sockets: b.nodeSockets(cluster, node)}
		b.nodes = append(b.nodes, b.serving(p))
		client := b.bed.Client(cluster, node)
		b.Cleanup(client.Close)
		b.agents[cluster+"/"+node] = client
	}
	b.outsiders = append(b.outsiders, b.serving(&diffPeer{party: b.outsider(cluster)}))
}

func (b *diffBed) addPod(name, node string, labels ...string) *diffPeer {
	cluster, _, _ := strings.Cut(name, "/")
	return b.serving(&diffPeer{
		party:   b.party(name, node, append(labels, fmt.Sprint("port.causeway.io/web=TCP-", httpPort))...),
		cluster: cluster, node: node, sockets: b.named(cluster + "/" + node).sockets, resolved: map[diffName]bool{},
	})
}

// named returns the pod NAME or the node CLUSTER/NODE.
func (b *diffBed) named(name string) *diffPeer {
	all := slices.Concat(b.pods, b.nodes)
	return all[slices.IndexFunc(all, func(p *diffPeer) bool { return strings.HasSuffix(p.name, "/"+name) })]
}

func (b *diffBed) clients() []*diffPeer { return slices.Concat(b.pods, b.nodes, b.outsiders) }

func (b *diffBed) serving(p *diffPeer) *diffPeer {
	pair, err := tls.X509KeyPair([]byte(b.origin.cert), []byte(b.origin.key))
	b.must(err)
	for _, port := range []uint16{plainPort, httpPort, httpsPort} {
		tcp, udp := b.listen(p.party, port)
		if port == httpsPort {
			tcp = tls.NewListener(tcp, &tls.Config{Certificates: []tls.Certificate{pair}})
		}
		respond := func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, p.name) }
		s := &http.Server{ErrorLog: log.New(io.Discard, "", 0), Handler: http.HandlerFunc(respond)}
		go s.Serve(tcp)
		b.Cleanup(func() { s.Close() })
		go func() {
			for datagram := make([]byte, 64); ; {
				_, from, err := udp.ReadFrom(datagram)
				if err != nil {
					return
				}
				udp.WriteTo([]byte(p.name), from)
			}
		}()
	}
	return p
}

// serveZone gives each external host several names, as a CDN has.
func (b *diffBed) serveZone() {
	first := b.target(b.outsiders[0].name)
	second := b.target(b.outsiders[1].name)
	b.zone = map[string]*diffTarget{
		"api": first, "login": first, "cdn": second, "files": second,
		"gateway": b.target("Gateway web"), "pod": b.target(b.named("c").name),
	}
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		response := new(dns.Msg).SetReply(query)
		q := query.Question[0]
		header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET, Ttl: 3600}
		if target := b.zone[strings.TrimSuffix(q.Name, diffDomain+".")]; target != nil {
			if a := target.address(q.Qtype == dns.TypeAAAA); a.Is4() {
				response.Answer = []dns.RR{&dns.A{Hdr: header, A: a.AsSlice()}}
			} else if a.Is6() {
				response.Answer = []dns.RR{&dns.AAAA{Hdr: header, AAAA: a.AsSlice()}}
			}
		}
		w.WriteMsg(response)
	})
	_, udp := b.listen(b.dns.party, 53)
	started := make(chan struct{})
	s := &dns.Server{PacketConn: udp, Handler: handler, NotifyStartedFunc: func() { close(started) }}
	go s.ActivateAndServe()
	<-started
	b.Cleanup(func() { s.Shutdown() })
}

// ipv6 reports the family of the nodes, of external hosts and of announced IPs.
func (b *diffBed) ipv6() bool { return b.nodes[0].v6.IsValid() }

// unusedAddress returns one on the subnet of east's nodes.
func (b *diffBed) unusedAddress(last byte) netip.Addr {
	raw := cmp.Or(b.nodes[0].v4, b.nodes[0].v6).AsSlice()
	raw[len(raw)-1] = last
	a, _ := netip.AddrFromSlice(raw)
	return a
}

// enforce replaces all policies, and waits until every node reports them.
func (b *diffBed) enforce(policies diffPolicies) {
	b.Helper()
	for cluster, manifests := range policies.byCluster {
		agent := b.agents[cluster+"/node1"]
		if old := b.applied.byCluster[cluster]; old != nil {
			_, err := agent.DeletePolicies(b.Context(), policyFileOf(old))
			b.must(err)
		}
		if _, err := agent.ApplyPolicies(b.Context(), policyFileOf(manifests)); err != nil {
			b.Fatalf("%v\n%s", err, policies)
		}
	}
	b.applied = policies
	for cluster := range policies.byCluster {
		if s := b.await(cluster); len(s.Problems) > 0 {
			b.Fatalf("%s: %q\n%s", cluster, s.Problems, policies)
		}
	}
}

func policyFileOf(manifests []string) api.PolicyFile {
	return api.PolicyFile{Manifests: []byte(strings.Join(manifests, "\n---\n"))}
}
