package nodecreds

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

func nodeEntry(n int) identity.Node {
	return identity.Node{
		Cluster: "east", ClusterID: 1, Name: fmt.Sprint("node", n), Instance: "machine", Incarnation: 1, Sequence: 1,
		Address: netip.AddrFrom4([4]byte{192, 0, 2, byte(n)}), PodCIDRs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 1, byte(n), 0}), 24)},
		TunnelKeys: []identity.TunnelKey{{Key: identity.WireGuardKey{9, byte(n)}, Port: 51871}},
	}
}

// keys is a etcd.View.
type keys map[string][]byte

func (k keys) Get(key string) ([]byte, bool)  { value, ok := k[key]; return value, ok }
func (k keys) Peek(key string) ([]byte, bool) { return k.Get(key) }
func (k keys) Empty(prefix string) bool       { return len(k.List(prefix)) == 0 }

func (k keys) List(prefix string) (all []kvstore.Entry) {
	for _, key := range slices.Sorted(maps.Keys(k)) {
		if strings.HasPrefix(key, prefix) {
			all = append(all, kvstore.Entry{Key: key, Value: k[key]})
		}
	}
	return all
}

func TestRules(t *testing.T) {
	const user = "node:node1:aaaaaaaa"
	type writes = []etcd.Write
	key := func(short string) string {
		if rest, ok := strings.CutPrefix(short, "private/"); ok {
			return private + rest
		}
		return kvstore.Prefix + strings.TrimPrefix(short, kvstore.Prefix)
	}
	plain := func(k, v string) writes { return writes{{Key: key(k), Value: []byte(v)}} }
	leased := func(k, v string) writes { return writes{{Key: key(k), Value: []byte(v), Leased: true}} }
	create := func(k, v string) writes { return writes{{Key: key(k), Value: []byte(v), IfAbsent: true}} }
	del := func(k string) writes { return writes{{Key: key(k), Delete: true}} }
	entry := func(change func(*identity.Node)) writes {
		n := nodeEntry(1)
		change(&n)
		return leased("nodes/east/node1", string(identity.EncodeNode(n)))
	}
	info := func(change func(*identity.ClusterInfo)) string {
		c := identity.ClusterInfo{
			Name: "east", ID: 1, Version: "v1", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}, ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")},
		}
		change(&c)
		return string(identity.EncodeCluster(c))
	}
	// ident returns the creation of an identity.
	ident := func(n identity.Number, app string, change func(writes) writes) writes {
		i := identity.Identity{Number: n, Labels: identity.Labels{"io.kubernetes.pod.namespace": "web", "app": app}}
		value := string(identity.EncodeIdentity(i))
		all := slices.Concat(create(identity.IdentityKey("east", n), value), create(identity.LabelsKey("east", i.Labels), value))
		if change != nil {
			return change(all)
		}
		return all
	}
	used := ident(65800, "used", nil)
	unused := ident(65801, "unused", nil)
	stored := keys{
		identity.ClusterKey:                     []byte(info(func(*identity.ClusterInfo) {})),
		key("nodes/east/node2"):                 identity.EncodeNode(nodeEntry(2)),
		key("addresses/east/10.1.2.5"):          []byte(`{"node":"node2"}`),
		key("addresses/east/10.1.9.5"):          []byte(`{"node":"node1"}`),
		key("numbers/east/2"):                   []byte(`{"node":"node2"}`),
		key("identities/east/refs/65800/node2"): []byte(`{"node":"node2"}`),
	}
	for _, w := range slices.Concat(used, unused) {
		stored[w.Key] = w.Value
	}
	const me, other = `{"node":"node1"}`, `{"node":"node2"}`
	const both, neither, machines, kubernetes = "mk", "", "m", "k"
	for _, c := range []struct {
		name    string
		writes  writes
		allowed string
	}{
		{"a read", nil, both},
		{"own entry", entry(func(*identity.Node) {}), both},
		{"own entry without a lease", plain("nodes/east/node1", string(identity.EncodeNode(nodeEntry(1)))), neither},
		{"own entry with another address", entry(func(n *identity.Node) { n.Address = nodeEntry(2).Address }), neither},
		{"own entry with a second address", entry(func(n *identity.Node) { n.OtherAddress = netip.MustParseAddr("2001:db8::2") }), neither},
		{"own entry with another CIDR", entry(func(n *identity.Node) { n.PodCIDRs = nodeEntry(2).PodCIDRs }), neither},
		{"own entry with another's WireGuard key", entry(func(n *identity.Node) { n.TunnelKeys = nodeEntry(2).TunnelKeys }), neither},
		{"another's entry", leased("nodes/east/node2", string(identity.EncodeNode(nodeEntry(2)))), neither},
		{"delete another's entry", del("nodes/east/node2"), neither},
		{"a name that starts like its own", del("nodes/east/node10"), neither},
		{"its name in another cluster", leased("nodes/west/node1", me), neither},
		{"one bad write among good ones", slices.Concat(leased("synced/east/node1", me), del("synced/east/node2")), neither},
		{"own marker", leased("synced/east/node1", me), both},
		{"a served address", plain("private/gateway/served/192.0.2.9", "{}"), both},
		{"delete a served address", del("private/gateway/served/2001:db8::9"), both},
		{"a served address with data", plain("private/gateway/served/192.0.2.9", me), machines},
		{"a served address that is none", plain("private/gateway/served/web", "{}"), machines},
		{"the DNS publisher's key", leased("private/global-dns/publisher", me), both},
		{"that key without a lease", plain("private/global-dns/publisher", me), neither},
		{"a DNS declaration", plain("private/global-dns/declarations/web/Ingress/shop", "{}"), machines},
		{"a DNS document", plain("identities/east/dns/web/Ingress/shop", "{}"), both},
		{"own policy report", leased("private/policy/nodes/node1", "{}"), both},
		{"another's policy report", leased("private/policy/nodes/node2", "{}"), neither},
		{"another's migration mark", leased("private/credentials/migrated/node2", "{}"), neither},
		{"own address", leased("addresses/east/10.1.1.5", me), both},
		{"own address in another's name", leased("addresses/east/10.1.1.5", other), neither},
		{"an address in another's CIDR", leased("addresses/east/10.1.2.6", me), neither},
		{"delete another's address", del("addresses/east/10.1.2.5"), neither},
		{"delete an address of its former CIDR", del("addresses/east/10.1.9.5"), both},
		{"own claim", leased("claims/east/node1/10.1.2.5", me), both},
		{"delete another's claim", del("claims/east/node2/10.1.2.5"), neither},
		{"a free number", leased("numbers/east/1", me), both},
		{"another's number", leased("numbers/east/2", me), neither},
		{"own slice", leased("slices/east/web/shop/node1.2", "{}"), both},
		{"another's slice", leased("slices/east/web/shop/node2.1", "{}"), neither},
		{"own reference", leased("identities/east/refs/65800/node1", me), both},
		{"delete another's reference", del("identities/east/refs/65800/node2"), neither},
		{"a new identity", ident(65802, "new", nil), both},
		{"half an identity", ident(65802, "new", func(w writes) writes { return w[1:] }), neither},
		{"its halves in different branches", ident(65802, "new", func(w writes) writes { w[0].Branched = true; return w }), neither},
		{"an identity with a lease", ident(65802, "new", func(w writes) writes { w[0].Leased = true; return w }), neither},
		{"another cluster's identity", ident(131400, "new", nil), neither},
		{"relabel an identity", ident(65800, "new", func(w writes) writes { w[0].IfAbsent = false; return w }), neither},
		{"delete an identity in use", del(used[0].Key), neither},
		{"delete its index", del(used[1].Key), neither},
		{"delete an unused identity", slices.Concat(del(unused[0].Key), del(unused[1].Key)), both},
		{"the trust bundle", plain("identities/east/trust-bundle", "{}"), neither},
		{"the cluster's version", plain("cluster", info(func(c *identity.ClusterInfo) { c.Version = "v2" })), both},
		{"the cluster's ID", plain("cluster", info(func(c *identity.ClusterInfo) { c.ID = 2 })), neither},
		{"the cluster's name", plain("cluster", info(func(c *identity.ClusterInfo) { c.Name = "west" })), neither},
		{"CIDRs without another node's", plain("cluster", info(func(c *identity.ClusterInfo) { c.PodCIDRs = nodeEntry(1).PodCIDRs })), neither},
		{"delete the cluster", del("cluster"), neither},
		{"store the ID", create("private/cluster-id", "1"), both},
		{"store another ID", create("private/cluster-id", "2"), neither},
		{"overwrite the ID", plain("private/cluster-id", "1"), neither},
		{"own findings", leased("private/service-states/nodes/node1", "{}"), both},
		{"another's findings", leased("private/service-states/nodes/node2", "{}"), neither},
		{"a Service's state", plain("private/service-states/cluster/services/web/shop", "{}"), kubernetes},
		{"vouch for the states", leased("private/service-states/cluster/publisher", "{}"), kubernetes},
		{"vouch for them forever", plain("private/service-states/cluster/publisher", "{}"), neither},
		{"the heartbeat", plain("heartbeat", me), both},
		{"drain the cluster", plain("identities/east/drain", `{"cluster":"east","drained":true,"since":"2026-10-01T12:00:00Z"}`), both},
		{"a malformed drain", plain("identities/east/drain", `{"cluster":"west"}`), neither},
		{"delete the drain", del("identities/east/drain"), neither},
		{"the gossip keys", plain("private/gossip", `{"at":1700000000000}`), both},
		{"gossip keys from the future", plain("private/gossip", `{"at":99999999999999}`), neither},
		{"malformed gossip keys", plain("private/gossip", "{"), neither},
		{"a short gossip key", plain("private/gossip", `{"keys":["AQ=="]}`), neither},
		{"a peer", plain("private/peers/west", "{}"), neither},
		{"an unknown key", plain("other", "{}"), neither},
		{"a Service", plain("services/east/web/shop", "{}"), both},
		{"an exported slice", plain("slices/east/web/shop/_shop-1", "{}"), kubernetes},
		{"the exporter's marker", plain("synced/east/_services", me), kubernetes},
		{"become the exporter", leased("private/exporter/leader", me), kubernetes},
		{"make another the exporter", leased("private/exporter/leader", other), neither},
		{"a gateway row", plain("private/gateway/rows/routes/HTTPRoute/web/shop", "{}"), machines},
		{"a policy", plain("private/policy/declared/NetworkPolicy/web/deny", "{}"), machines},
		{"accept a peer's policies", plain("private/policy/declared/Consent//west", "{}"), both},
	} {
		for platform, object := range map[string]string{machines: "", kubernetes: "node1"} {
			stored[grantsPrefix+"node1"] = encode(Grant{Node: "node1", User: user, Object: object, Claims: claimsOf(nodeEntry(1))})
			if err := (Rules{"east"}).Authorize(user, c.writes, stored); (err == nil) != strings.Contains(c.allowed, platform) {
				t.Errorf("%s, with Node object %q: got %v", c.name, object, err)
			}
		}
	}
	for _, user := range []string{"node:node1:bbbbbbbb", "node:node3:aaaaaaaa"} {
		if (Rules{"east"}).Authorize(user, nil, stored) == nil {
			t.Errorf("%s has no grant, but may read", user)
		}
	}
}
