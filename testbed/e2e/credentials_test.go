package e2e

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"causeway/clustermesh/ca/nodecreds"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/svid"
	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/observe/api"
	"causeway/testbed"
)

// asNode uses the credentials of one of east's nodes, from its network namespace.
type asNode struct {
	*testing.T
	bed   *testbed.Bed
	name  string
	files nodecreds.Files
}

func (n asNode) dial(ctx context.Context, address string) (net.Conn, error) {
	return n.bed.Internals().DialIn(ctx, n.bed.Internals().NodeNS("east", n.name), "tcp", address)
}

// store keeps using the node's present certificate.
func (n asNode) store(endpoint string) kvstore.Store {
	n.Helper()
	store, err := etcd.Dial(context.Background(), etcd.Config{Endpoints: []string{endpoint}, TLS: n.tls(), Dial: n.dial, RequestTimeout: mayTake})
	if err != nil {
		n.Fatal(err)
	}
	n.Cleanup(func() { store.Close() })
	return store
}

func (n asNode) tls() *tls.Config {
	n.Helper()
	cert, err := tls.LoadX509KeyPair(n.files.Pair(), n.files.Pair())
	if err != nil {
		n.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{cert}, InsecureSkipVerify: true} // The server is not under test.
}

// svid requests a pod's SVID from the node API. The token is empty without Kubernetes.
func (n asNode) svid(server netip.Addr, token string, pod svid.Pod) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, new(x509.CertificateRequest), key)
	if err != nil {
		return err
	}
	conn, err := grpc.NewClient("passthrough:///"+netip.AddrPortFrom(server, nodeapi.Port).String(),
		grpc.WithContextDialer(n.dial), grpc.WithTransportCredentials(credentials.NewTLS(n.tls())))
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = svid.Remote(conn).Sign(metadata.AppendToOutgoingContext(n.Context(), "authorization", "Bearer "+token), pod, csr)
	return err
}

// wantConfined attempts forbidden operations on node1 and on the cluster.
func (n asNode) wantConfined(store kvstore.Store) {
	n.Helper()
	ctx := n.Context()
	entry, err := store.Get(ctx, identity.NodeKey("east", "node1"))
	if err != nil {
		n.Fatal(err)
	}
	node1, err := identity.DecodeNode(entry.Key, entry.Value)
	if err != nil {
		n.Fatal(err)
	}
	impostor := node1
	impostor.Name = n.name
	address := identity.AddressKey("east", node1.PodSide().Next().Next().Next())
	_, readCA := store.Get(ctx, castore.Key)
	for what, err := range map[string]error{
		"overwrite node1's entry":         store.Put(ctx, entry.Key, entry.Value, kvstore.Leased),
		"delete node1's entry":            store.Delete(ctx, entry.Key),
		"claim node1's address and CIDRs": store.Put(ctx, identity.NodeKey("east", n.name), identity.EncodeNode(impostor), kvstore.Leased),
		"write a pod address of node1":    store.Put(ctx, address, fmt.Appendf(nil, `{"node":%q}`, n.name), kvstore.Leased),
		"write node1's backends":          store.Put(ctx, kvstore.Prefix+"slices/east/default/shop/node1", []byte("{}"), kvstore.Leased),
		"replace the trust bundle":        store.Put(ctx, svid.BundleKey("east"), []byte("{}")),
		"read the CA key":                 readCA,
		"write a peer record":             store.Put(ctx, records.PeerKey("north"), []byte("{}")),
		"write a peering token":           store.Put(ctx, kvstore.PrivatePrefix+"tokens/aaaaaaaaaaaaa", []byte("{}")),
		"undo a revocation":               store.Delete(ctx, nodecreds.RevokedPrefix+"node1"),
	} {
		if !errors.Is(err, kvstore.ErrDenied) {
			n.Errorf("%s: got %v, want a denial", what, err)
		} else {
			n.Logf("%s: denied", what)
		}
	}
	agent := n.bed.Client("east", n.name)
	defer agent.Close()
	_, token := agent.CreateToken(ctx, api.TokenRequest{})
	_, revoke := agent.RevokeNode(ctx, "node1")
	_, join := agent.CreateJoinToken(ctx, api.JoinTokenRequest{Node: "node9"})
	for what, err := range map[string]error{"admit a cluster": token, "revoke a node": revoke, "admit a node": join} {
		if rejected, ok := errors.AsType[*api.Error](err); !ok || rejected.Status != 403 {
			n.Errorf("%s through its agent: got %v, want a denial", what, err)
		} else {
			n.Logf("%s through its agent: %v", what, err)
		}
	}
}

// knownAt returns the clusters in which node1 still knows this node.
func (n asNode) knownAt() (clusters []string) {
	for _, cluster := range []string{"east", "west"} {
		client := n.bed.Client(cluster, "node1")
		nodes, err := client.Nodes(n.Context())
		client.Close()
		if err != nil || slices.ContainsFunc(nodes, func(o api.Node) bool { return o.Cluster == "east" && o.Name == n.name }) {
			clusters = append(clusters, cluster)
		}
	}
	return clusters
}

// reaches reports whether a TCP connection from a network namespace is accepted.
func reaches(t *testing.T, bed *testbed.Bed, ns string, to netip.AddrPort, wait time.Duration) bool {
	ctx, cancel := context.WithTimeout(t.Context(), wait)
	defer cancel()
	conn, err := bed.Internals().DialIn(ctx, ns, "tcp", to.String())
	if err == nil {
		conn.Close()
	}
	return err == nil
}

func wantDenied(store kvstore.Store) string {
	if _, err := store.Get(context.Background(), identity.ClusterKey); !errors.Is(err, kvstore.ErrDenied) {
		return fmt.Sprintf("a read gets %v", err)
	}
	return ""
}

func TestNodeIsConfinedAndRevoked(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	m := newMeshOf(t, testbed.Options{NodeCredentials: true, WorkloadIdentity: true})
	in := m.bed.Internals()
	n := asNode{t, m.bed, "node2", nodecreds.Files(in.Path("east", "node2", "state", "credentials"))}
	holder := mustState(t, m.bed).Clusters[0].KVStore.Address
	store := n.store(netip.AddrPortFrom(holder, 2379).String())
	atWest := m.peerStoreOf("node2")
	m.wantPrinted(m.command("east/node2", "clustermesh", "status", "--verbose"), "credentials per-node, user node:node2:")
	n.wantConfined(store)

	pods := map[string]netip.Addr{}
	for _, pod := range mustState(t, m.bed).Pods {
		pods[pod.Cluster+"/"+pod.Name] = pod.Address
	}
	podOn := func(node string) svid.Pod {
		return svid.Pod{Namespace: "default", Name: "shop-" + node, UID: pods["east/shop-"+node].String()}
	}
	if err := n.svid(holder, "", podOn("node2")); err != nil {
		t.Errorf("the SVID of its own pod: %v", err)
	}
	if err := n.svid(holder, "", podOn("node1")); !errors.Is(err, svid.ErrDenied) {
		t.Errorf("the SVID of node1's pod: got %v, want a denial", err)
	}

	admin := func(args ...string) string {
		t.Helper()
		return m.command("east/node1", append([]string{"clustermesh", "--socket", m.bed.AdminSocket("east")}, args...)...)
	}
	// The node keeps its datapath, because it no longer hears from etcd.
	wantReach := func(want bool, wait time.Duration) {
		t.Helper()
		for _, pod := range []string{"east/shop-node1", "west/shop-node1", "west/shop-node2"} {
			m.eventually("east/node2's packets to "+pod, func() string {
				if got := reaches(t, m.bed, in.PodNS("east", "shop-node2"), netip.AddrPortFrom(pods[pod], 8080), wait); got != want {
					return fmt.Sprintf("delivered: %t", got)
				}
				return ""
			})
		}
	}
	wantReach(true, mayTake)
	if _, err := atWest.Get(t.Context(), identity.ClusterKey); err != nil {
		t.Fatal(err)
	}
	t.Log(admin("node", "revoke", "node2"))
	if problem := wantDenied(store); problem != "" {
		t.Error("after the revocation, " + problem)
	}
	if err := n.svid(holder, "", podOn("node2")); err == nil || !strings.Contains(err.Error(), "revoked") {
		t.Errorf("an SVID after the revocation: %v", err)
	}
	m.eventually("all clusters forget the node", func() string { return strings.Join(n.knownAt(), ", ") })
	wantReach(false, time.Second)
	m.eventually("its access to west's etcd ends", func() string { return wantDenied(atWest) })
	m.waitPrinted("east/node2", "was revoked", "status", "--verbose")
	m.wantPrinted(admin("node", "credentials"), "node:node1:", "revoked")
	// The node is still running, and must not hold up the rotation of the gossip keys.
	for _, node := range []string{"east/node1", "west/node1"} {
		m.command(node, "clustermesh", "status", "--wait", "2m")
	}
	r, err := m.load(t.Context(), "west", 100, time.Second)
	m.wantAll(r, err, "east", "west")

	admin("node", "readmit", "node2")
	if err := m.bed.GiveJoinToken(t.Context(), "east", api.JoinTokenRequest{Node: "node2", Namespaces: []string{"other"}}); err != nil {
		t.Fatal(err)
	}
	wantReach(true, time.Second)
	if problem := wantDenied(store); problem != "" {
		t.Error("with the old certificate after readmission, " + problem)
	}
	if err := n.svid(holder, "", podOn("node2")); !errors.Is(err, svid.ErrDenied) {
		t.Errorf("an SVID outside the node's namespaces: got %v, want a denial", err)
	}
}

// peerStoreOf opens west's etcd with a copy of the certificate that a node of east
// has for it.
func (m *mesh) peerStoreOf(node string) kvstore.Store {
	m.Helper()
	dir := filepath.Join(m.TempDir(), "west")
	if err := os.CopyFS(dir, os.DirFS(m.bed.Internals().Path("east", node, "state", "peers", "west"))); err != nil {
		m.Fatal(err)
	}
	return m.storeWith("west", dir, "client.crt", "client.key", "ca.crt")
}

// Restarting etcd with --node-credentials is all that machines need to migrate.
func TestMachinesMigrate(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	m := newMesh(t)
	in := m.bed.Internals()
	shared := m.storeWith("east", in.Path("east", "node1", "pki"), "agent.crt", "agent.key", "ca.crt")
	if _, err := shared.Get(t.Context(), castore.Key); err != nil {
		t.Fatal(err)
	}
	if _, err := m.cli("node", "revoke", "node2"); err == nil || !strings.Contains(err.Error(), "share one credential") {
		t.Errorf("revoke before the migration: %v", err)
	}
	r := m.during("east", 100, func() {
		etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
		m.kill(etcd)
		if err := in.Update(t.Context(), func(s *testbed.State) error { s.Clusters[0].Credentials = &testbed.CredentialsState{}; return nil }); err != nil {
			t.Fatal(err)
		}
		m.start(etcd)
		for _, node := range []string{"east/node1", "east/node2"} {
			m.waitPrinted(node, "credentials per-node, user node:", "status", "--verbose")
			m.command(node, "clustermesh", "status", "--wait", "1m")
		}
	})
	m.wantAll(r, nil, "east", "west")
	t.Logf("%d requests during the migration, %d failed", r.Requests, r.Failed)
	m.eventually("the shared certificate", func() string { return wantDenied(shared) })

	// A node starts with its stored credential while the CA holder is down.
	etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node2"}
	m.kill(etcd)
	m.kill(agent)
	m.start(agent)
	m.start(etcd)
	m.server("east", "node2", "shop-new")
	m.waitBackends(5)
}
