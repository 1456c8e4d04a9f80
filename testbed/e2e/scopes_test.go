package e2e

import (
	"bytes"
	"fmt"
	"io/fs"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/datapath"
	"causeway/internal/codec"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/testbed"
)

// hiddenName is in every name of the namespace that east hides from west.
const hiddenName = "strongroom"

// scopeBed has east, which exports only the namespace shop to west, and imports
// only that.
type scopeBed struct {
	policyBed
	web, hidden, host *party // in east
	buyer             *party // in west
}

func scopedService(namespace, name, app, annotations string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {namespace: %s, name: %s, annotations: {%s}},
  spec: {selector: {app: %s}, ports: [{port: 80, targetPort: 7001}]}}`, namespace, name, annotations, app)
}

const globalAnnotation = `service.cilium.io/global: "true"`

func newScopeBed(t *testing.T, o testbed.Options) scopeBed {
	o.Unconnected = true
	o.Clusters = []string{"east", "west"}
	b := scopeBed{policyBed: newPolicyBed(t, o)}
	b.web, b.hidden = b.localParty("east/shop/web"), b.localParty("east/"+hiddenName+"/"+hiddenName)
	b.host, b.buyer = b.node("east", 0), b.localParty("west/shop/buyer")
	b.localParty("west/billing/rogue")
	b.applyServices("east",
		scopedService("shop", "cart", "web", globalAnnotation),
		scopedService("shop", "front", "web", ""),
		scopedService("billing", "ledger", "ledger", globalAnnotation),
		scopedService(hiddenName, hiddenName, hiddenName, globalAnnotation))
	b.addNodePort("shop", "front", 30000)
	b.addNodePort(hiddenName, hiddenName, 30001)
	b.applyServices("west",
		scopedService("shop", "cart", "buyer", globalAnnotation),
		scopedService("billing", "ledger", "rogue", globalAnnotation))

	token, err := b.cli("token", "create", "--export", "shop", "--import", "shop")
	b.must(err)
	b.command("west/node1", "clustermesh", "connect", strings.TrimSpace(token))
	b.wantConnected("east", "west")
	b.wantConnected("west", "east")
	b.awaitBackends("west", "shop/cart", "east", "west")
	b.awaitBackends("east", "shop/cart", "east", "west")
	return b
}

// localParty is party without the wait for other clusters, which may not see it.
func (b scopeBed) localParty(name string) *party {
	parts := strings.Split(name, "/")
	pod := b.pod(testbed.PodSpec{
		Cluster: parts[0], Namespace: parts[1], Name: parts[2], Node: "node1",
		Labels: map[string]string{"app": parts[2]}, Command: []string{"sleep", "infinity"},
	})
	return b.echoing(&party{name, b.bed.Internals().PodNS(parts[0], parts[2]), pod.Address, pod.Address6})
}

func (b scopeBed) applyServices(cluster string, manifests ...string) {
	b.Helper()
	_, err := b.agent(cluster).ApplyServices(b.Context(), []byte(strings.Join(manifests, "\n---\n")))
	b.must(err)
}

// addNodePort edits a Service in east's etcd, because only Kubernetes declares
// node ports.
func (b scopeBed) addNodePort(namespace, name string, port uint16) {
	b.Helper()
	store := b.store("east")
	key := lb.ServiceKey("east", lb.Name{Namespace: namespace, Name: name})
	entry, err := store.Get(b.Context(), key)
	b.must(err)
	row, err := lb.DecodeService(key, entry.Value)
	b.must(err)
	row.Ports[0].NodePort = port
	b.must(store.Put(b.Context(), key, lb.EncodeService(row)))
}

// from returns a pod with the addresses that it has in another cluster.
func (b scopeBed) from(cluster string, p *party) *party {
	owner, _, _ := strings.Cut(p.name, "/")
	aliases := b.peerOf(cluster, owner).Aliases
	return &party{p.name, p.netns, aliases.Local(p.v4), aliases.Local(p.v6)}
}

// awaitBackends waits until a Service has backends in exactly the given clusters.
func (b scopeBed) awaitBackends(cluster, service string, want ...string) {
	b.Helper()
	agent := b.agent(cluster)
	b.eventually(fmt.Sprintf("%s has backends of %s in %v", cluster, service, want), func() string {
		services, err := agent.Services(b.Context())
		var got []string
		for _, s := range services {
			for _, backend := range s.Backends {
				if backend.Port.Service.String() == service && backend.Port.Protocol == l4.TCP {
					got = append(got, backend.Cluster)
				}
			}
		}
		got = slices.Compact(slices.Sorted(slices.Values(got)))
		if err != nil || !slices.Equal(got, want) {
			return fmt.Sprint(got, err)
		}
		return ""
	})
}

// awaitAttempts repeats attempts until each has its result, as after a change.
func (b scopeBed) awaitAttempts(attempts ...attempt) {
	b.Helper()
	for _, a := range attempts {
		b.eventually("a connection", a.otherwise)
	}
}

func (b scopeBed) setScope(flags ...string) {
	b.Helper()
	_, err := b.cli(append([]string{"peers", "set-scope", "west"}, flags...)...)
	b.must(err)
}

// wantNothingLeaked searches all that west can read or has stored for hiddenName.
func (b scopeBed) wantNothingLeaked() {
	b.Helper()
	check := func(where string, data []byte) {
		if i := bytes.Index(data, []byte(hiddenName)); i >= 0 {
			b.Errorf("%s has a hidden name: %q", where, data[max(0, i-100):min(len(data), i+100)])
		}
	}
	entries, err := b.asPeer("east", "west").List(b.Context(), kvstore.Prefix)
	b.must(err)
	if !slices.ContainsFunc(entries, func(e kvstore.Entry) bool { return strings.Contains(e.Key, "shop/cart") }) {
		b.Errorf("west cannot read the exported Service among %d entries", len(entries))
	}
	for _, e := range entries {
		value, err := codec.Expand(e.Value)
		b.must(err)
		check("east's etcd, read as west", append([]byte(e.Key+" "), value...))
	}
	for _, args := range []string{"observe --last 1000 -o json", "service list -o json", "status -o json"} {
		out, _ := run(b.T, b.bed, "west/node1", append([]string{"clustermesh"}, strings.Fields(args)...)...)
		check("clustermesh "+args, []byte(out))
	}
	// The journals there hold what etcd and gossip have delivered.
	state := b.bed.Internals().Path("west", "node1", "state")
	b.must(filepath.WalkDir(state, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			data, _ := os.ReadFile(path) // It may have been replaced meanwhile.
			check(path, data)
		}
		return nil
	}))
}

func (b scopeBed) wantScopeEnforced() {
	web := b.from("west", b.web)
	hidden := b.from("west", b.hidden)
	buyer := b.from("east", b.buyer)
	b.awaitAttempts(attempt{b.buyer, web, "7001", true}, attempt{b.buyer, b.host, "30000", true})
	b.want(
		attempt{b.buyer, web, "7001/tcp6", true},
		attempt{b.web, buyer, "7001/udp", true},
		attempt{b.buyer, hidden, "7001", false},
		attempt{b.buyer, hidden, "7002/udp", false},
		attempt{b.buyer, hidden, "7001/tcp6", false},
		attempt{b.buyer, b.host, "30000", true},
		attempt{b.buyer, b.host, "30001", false},
		attempt{b.buyer, b.host, "7001", true}, // a server of the node, over the network
		attempt{b.hidden, buyer, "7001", false},
	)
	b.happen(attempt{b.host, buyer, "7001", true}, attempt{b.web, b.hidden, "7001", true})
	for _, reason := range []string{datapath.DropScopeDestination, datapath.DropScopeSource} {
		b.observed("east/node1", "--last 200 --verdict dropped", regexp.QuoteMeta(reason))
	}
	out, _ := run(b.T, b.bed, "east/node1", "clustermesh", "policy", "explain", b.buyer.name, b.hidden.name+":7001")
	if !strings.Contains(out, "namespace "+hiddenName+" is not exported to cluster west") {
		b.Errorf("policy explain prints:\n%s", out)
	}

	b.awaitBackends("west", "billing/ledger", "west") // So west has published it.
	b.awaitBackends("east", "billing/ledger")
	out, err := b.cli("peers", "west")
	if err != nil || strings.Contains(out, hiddenName) || !strings.Contains(out, "export shop; import shop") ||
		!strings.Contains(out, "shop/cart") || !strings.Contains(out, "shop/web") {
		b.Errorf("peers west prints %v:\n%s", err, out)
	}
	b.wantNothingLeaked()
}

// wantScopeToPrecedePolicies allows everything by policy, at port 7003 through the proxy.
func (b scopeBed) wantScopeToPrecedePolicies() {
	defer b.deleteAll()
	const ports = `toPorts: [{ports: [{port: "7001"}]}, {ports: [{port: "7003", protocol: TCP}], rules: {http: [{}]}}]`
	b.apply("east", written("CiliumClusterwideNetworkPolicy", "all", "endpointSelector: {}, "+
		"ingress: [{fromEntities: [all], "+ports+"}], egress: [{toEntities: [all], "+ports+"}]"))
	web := b.from("west", b.web)
	hidden := b.from("west", b.hidden)
	buyer := b.from("east", b.buyer)
	b.want(
		attempt{b.buyer, web, "7001", true}, attempt{b.web, buyer, "7001", true},
		attempt{b.buyer, hidden, "7001", false}, attempt{b.hidden, buyer, "7001", false},
		attempt{b.buyer, hidden, "7003", false},
	)
	// The proxy accepts a connection before it connects onward.
	sink, _ := b.listen(b.buyer, 7004)
	b.apply("east", written("CiliumClusterwideNetworkPolicy", "all", "endpointSelector: {}, "+
		"egress: [{toEntities: [all], "+strings.ReplaceAll(ports, "7003", "7004")+"}]"))
	go http.Serve(sink, http.NotFoundHandler())
	for client, exported := range map[*party]bool{b.web: true, b.hidden: false} {
		status := 0
		if conn, err := client.dial("tcp", netip.AddrPortFrom(buyer.v4, 7004), matrixTimeout); err == nil {
			if response, err := roundTrip(conn, "GET", "/"); err == nil {
				status = response.StatusCode
			}
			conn.Close()
		}
		if (status == http.StatusNotFound) != exported {
			b.Errorf("the request of %s through the proxy gets status %d", client.name, status)
		}
	}
}

// wantScopeToChange widens the scope and narrows it again, under an open connection.
func (b scopeBed) wantScopeToChange() {
	since := b.peerOf("east", "west").Since
	hidden := b.from("west", b.hidden)
	b.setScope("--export", "shop,"+hiddenName, "--import", "all")
	b.awaitBackends("east", "billing/ledger", "west")
	reach := attempt{b.buyer, hidden, "7001", true}
	b.awaitAttempts(reach)
	_, at := reach.parts()
	open, err := b.buyer.dial("tcp", at, mayTake)
	b.must(err)
	defer open.Close()
	b.must(echo(open, 100, mayTake))

	b.setScope("--export", "shop", "--import", "none")
	b.awaitBackends("east", "billing/ledger")
	b.awaitBackends("east", "shop/cart", "east")
	b.awaitAttempts(attempt{b.buyer, hidden, "7001", false})
	b.eventually("the open connection stops", func() string {
		if echo(open, 100, silence) == nil {
			return "it has outlived the narrowing"
		}
		return ""
	})
	west := b.agent("west")
	b.eventually("west forgets the hidden pod", func() string {
		addresses, err := west.BPFAddresses(b.Context())
		if text := fmt.Sprint(addresses, err); err != nil || strings.Contains(text, hiddenName) {
			return text
		}
		return ""
	})
	b.happen(attempt{b.buyer, b.from("west", b.web), "7001", true})
	if now := b.peerOf("east", "west").Since; !now.Equal(since) {
		b.Errorf("the clusters have reconnected at %s", now)
	}
}

func TestScopedPeer(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	b := newScopeBed(t, testbed.Options{Nodes: 1})
	b.wantScopeEnforced()
	b.wantScopeToChange()
}

func TestScopedPeerWithOverlappingCIDRs(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	b := newScopeBed(t, testbed.Options{Nodes: 2, SameRanges: true})
	b.wantScopeEnforced()

	b.wantScopeToPrecedePolicies()

	// The scope needs no agent, and a new one keeps it.
	attempts := []attempt{
		{b.buyer, b.from("west", b.web), "7001", true}, {b.buyer, b.from("west", b.hidden), "7001", false},
	}
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(agent)
	b.happen(attempts...)
	b.start(agent)
	b.happen(attempts...)
	b.wantConnected("east", "west")
	b.wantScopeToChange()
}
