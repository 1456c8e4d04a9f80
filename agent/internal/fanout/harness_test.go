package fanout

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/observe/flow"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// cluster runs real peering servers on loopback, with mTLS from its own CA.
type cluster struct {
	t         testing.TB
	info      identity.ClusterInfo
	authority *pki.Authority
	etcd      kvstore.Store

	mu    sync.Mutex
	nodes []*node
	peers map[string]records.Peer
}

type node struct {
	*Mesh
	cluster  *cluster
	name     string
	store    *flow.Store
	service  *peering.Service
	endpoint netip.AddrPort
	stop     func()
}

func newCluster(t testing.TB, name string, id identity.ClusterID, pods string) *cluster {
	authority, err := pki.NewAuthority(name, time.Now())
	must(t, err)
	c := &cluster{
		t: t, authority: authority, etcd: fake.NewMemory(), peers: map[string]records.Peer{},
		info: identity.ClusterInfo{Name: name, ID: id, PodCIDRs: []netip.Prefix{netip.MustParsePrefix(pods)}},
	}
	t.Cleanup(func() { c.etcd.Close() })
	must(t, castore.Put(t.Context(), c.etcd, authority))
	return c
}

// addNode starts an agent. change may replace how it responds.
func (c *cluster) addNode(name string, change ...func(*Config, *peering.Config)) *node {
	n := c.launchNode(name, change...)
	n.awaitCertificate()
	return n
}

// launchNode is addNode without the wait, so that many agents can start at once.
func (c *cluster) launchNode(name string, change ...func(*Config, *peering.Config)) *node {
	self := identity.NodeName{Cluster: c.info.Name, Node: name}
	n := &node{cluster: c, name: name, store: flow.NewStore(flow.StoreConfig{Node: self.String(), Capacity: 4096})}
	cfg := Config{
		Self: self, Store: n.store, Cluster: func() identity.ClusterInfo { return c.info },
		Nodes: c.listNodes, Peers: c.listPeers, Transport: func() Transport { return n.service },
	}
	served := peering.Config{
		Self: self, Store: c.etcd,
		Follows: func(cluster, user string) bool {
			return slices.ContainsFunc(c.listPeers(), func(p records.Peer) bool {
				return p.Name() == cluster && p.User == user
			})
		},
		AnswerFlows: func(ctx context.Context, peer string, request []byte, send func([]byte) error) error {
			return n.Answer(ctx, peer, request, send)
		},
	}
	for _, change := range change {
		change(&cfg, &served)
	}
	n.Mesh, n.service = New(cfg), peering.New(served)
	n.start()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = append(c.nodes, n)
	return n
}

// start serves on a new port.
func (n *node) start() {
	t := n.cluster.t
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- n.service.Run(ctx, listener) }()
	n.stop = sync.OnceFunc(func() { cancel(); must(t, <-ended) })
	t.Cleanup(n.stop)
	n.setEndpoint(listener.Addr())
}

// awaitCertificate waits until the agent has read its CA. It issues its certificate for its first
// request, which needs no connection for that.
func (n *node) awaitCertificate() {
	t := n.cluster.t
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(time.Millisecond) {
		_ = n.service.AskNodeFlows(t.Context(), "no address", nil, func([]byte) error { return nil })
		if n.service.ServingCert() != nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatal("the agent has not loaded its CA")
		}
	}
}

// stopAll stops the agents at once. Otherwise the test's end stops them one by one.
func (c *cluster) stopAll() {
	var stopping sync.WaitGroup
	for _, n := range c.nodes {
		stopping.Go(n.stop)
	}
	stopping.Wait()
}

func (n *node) setEndpoint(a net.Addr) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	n.endpoint = netip.MustParseAddrPort(a.String())
}

func (c *cluster) listNodes(cluster string) (nodes []Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.nodes {
		if cluster == c.info.Name {
			nodes = append(nodes, Node{Name: n.name, Endpoint: n.endpoint})
		}
	}
	return nodes
}

func (c *cluster) listPeers() (all []records.Peer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range c.peers {
		all = append(all, p)
	}
	return all
}

func (c *cluster) changePeer(name string, change func(*records.Peer)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.peers[name]
	change(&p)
	if p.Name() == "" {
		delete(c.peers, name)
	} else {
		c.peers[name] = p
	}
}

// credentials returns the record of a cluster whose CA has issued a certificate to user.
func (c *cluster) credentials(user string) records.Peer {
	pair, err := c.authority.Issue(pki.Request{User: user}, time.Now())
	must(c.t, err)
	p := records.Peer{
		Cluster: c.info, State: records.Connected, Authority: string(c.authority.CertPEM()), Cert: string(pair.Cert),
		Key: string(pair.Key), User: user,
	}
	for _, n := range c.listNodes(c.info.Name) {
		p.Endpoints = append(p.Endpoints, n.Endpoint.String())
	}
	return p
}

func connect(a, b *cluster) {
	users := map[*cluster]string{a: pki.PeerUser(a.info.Name), b: pki.PeerUser(b.info.Name)}
	for from, to := range map[*cluster]*cluster{a: b, b: a} {
		record := to.credentials(users[from])
		record.User = users[to]
		from.changePeer(to.info.Name, func(p *records.Peer) { *p = record })
	}
}

// pod returns an end with the given host part of the cluster's pod CIDR.
func (c *cluster) pod(name string, host byte) flow.End {
	raw := c.info.PodCIDRs[0].Addr().AsSlice()
	raw[len(raw)-1] = host
	ip, _ := netip.AddrFromSlice(raw)
	return flow.End{
		IP: ip, Port: 80, Identity: identity.Compose(c.info.ID, 256+uint16(host)),
		Who: &flow.Who{Cluster: c.info.Name, Namespace: "default", Pod: name, Workload: name},
	}
}

func opened(from, to flow.End, at flow.Direction) *flow.Record {
	return &flow.Record{
		Time: time.Now(), Kind: flow.KindConnection, Event: flow.Opened, Verdict: flow.Forwarded, Direction: at,
		Protocol: "TCP", Source: from, Destination: to,
	}
}

// response is what a query has yielded.
type response struct {
	records []*flow.Record
	lost    []flow.Lost
	nodes   map[string]flow.NodeState
}

func (r *response) add(item flow.Item) error {
	if item.Record != nil {
		r.records = append(r.records, item.Record)
	}
	if item.Lost != nil {
		r.lost = append(r.lost, *item.Lost)
	}
	for _, n := range item.Nodes {
		r.nodes[n.Node] = n
	}
	return nil
}

// String lists the records as NODE:SOURCE>DESTINATION.
func (r *response) String() string {
	var all []string
	for _, record := range r.records {
		all = append(all, fmt.Sprintf("%s:%s>%s", record.Node, record.Source.Workload, record.Destination.Workload))
	}
	return strings.Join(all, " ")
}

func (n *node) query(q flow.Query) *response {
	t := n.cluster.t
	t.Helper()
	r := &response{nodes: map[string]flow.NodeState{}}
	must(t, n.Observe(t.Context(), q, r.add))
	return r
}

const waitTimeout = 30 * time.Second

// following is a followed query that advances only while the test waits.
type following struct {
	response
	t     testing.TB
	items chan flow.Item
}

func (n *node) following(q flow.Query) *following {
	t := n.cluster.t
	f := &following{response{nodes: map[string]flow.NodeState{}}, t, make(chan flow.Item)}
	ctx := t.Context()
	ended := make(chan struct{})
	q.Follow = true
	go func() {
		defer close(ended)
		_ = n.Observe(ctx, q, func(item flow.Item) error {
			select {
			case f.items <- item:
			case <-ctx.Done():
			}
			return ctx.Err()
		})
	}()
	t.Cleanup(func() { <-ended })
	return f
}

func (f *following) until(what string, done func() bool) {
	f.t.Helper()
	for timeout := time.After(waitTimeout); !done(); {
		select {
		case item := <-f.items:
			_ = f.add(item)
		case <-timeout:
			f.t.Fatalf("waiting for %s: got %d records %.300s, nodes %v, lost %v",
				what, len(f.records), &f.response, f.nodes, f.lost)
		}
	}
}

// untilState waits for a node's error to contain a text, or to be empty.
func (f *following) untilState(node, text string) {
	f.t.Helper()
	f.until(fmt.Sprintf("%s to be %q", node, text), func() bool {
		s, ok := f.nodes[node]
		return ok && strings.Contains(s.Error, text) && (text != "" || s.Error == "")
	})
}

func (f *following) untilRecords(n int) {
	f.t.Helper()
	f.until(fmt.Sprint(n, " records"), func() bool { return len(f.records) >= n })
}
