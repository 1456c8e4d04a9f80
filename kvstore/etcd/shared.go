package etcd

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

const (
	// proxyLinger is how long a node stays a proxy after the last request for it.
	proxyLinger = 15 * time.Second
	// stallPenalty is how long a proxy is avoided after it failed to deliver, and
	// conflictPenalty after its data differed from another's.
	stallPenalty    = 30 * time.Second
	conflictPenalty = 10 * time.Minute
	// maxReadFailures is how many reads in a row may fail because of one proxy.
	maxReadFailures = 8
)

// SharedConfig configures how a cluster's nodes share a peer's etcd.
type SharedConfig struct {
	// Name identifies the etcd to the proxies: see [NewProxyServer].
	Name string
	// Dial connects to another node's [ProxyServer]. It must authenticate the
	// node and encrypt the connection.
	Dial func(ctx context.Context, p kvstore.Proxy) (net.Conn, error)
	// Peers, if set, returns the number of etcds that the node follows in this way.
	// With many, it sends no health checks while the watches deliver the heartbeat.
	Peers func() int
}

// Shared is a Store for a peer's etcd whose watches are shared by the nodes of
// the local cluster. Two nodes watch the etcd and forward it to the others,
// which take only data that both forward, so that no single node can forge it.
// A node that finds no two working proxies watches the etcd itself.
//
// Revisions are the etcd's own on every route, so a watch changes its route
// without listing again. All requests other than Watch go to the etcd directly.
type Shared struct {
	*etcd
	share SharedConfig
	log   *slog.Logger

	// state guards the fields below. It is taken before etcd.mu.
	state sync.Mutex
	// proxies is valid once decided is set.
	proxies []kvstore.Proxy
	decided bool
	nodes   int
	route   *route
	// penalties and readFailures are by node.
	penalties    map[string]penalty
	readFailures map[string]int
	// requested is when another node last used this one as a proxy.
	requested time.Time
	// delivered is when the route last delivered changes.
	delivered time.Time
	probed    probeResult
	probing   *runningProbe
	history   *history
}

type penalty struct {
	until   time.Time
	finding string
}

// DialShared is Dial for a peer's etcd. Watches wait for the first SetProxies.
func DialShared(ctx context.Context, cfg Config, share SharedConfig) (*Shared, error) {
	if err := cfg.Complete(); err != nil {
		return nil, err
	}
	cfg.shared = true
	cfg.Remote = true
	e, err := newEtcd(ctx, cfg)
	if err != nil {
		return nil, err
	}
	s := &Shared{etcd: e, share: share, log: cfg.Log, penalties: map[string]penalty{}, readFailures: map[string]int{}}
	s.route = newRoute(e.ctx, routeNone, nil)
	e.spawn(func() { connectionChanges(e.ctx, e.client.ActiveConnection(), e.checkNow) })
	e.spawn(func() { (&router{Shared: s, conns: map[kvstore.Proxy]*proxyConn{}}).run(e.ctx) })
	e.spawn(func() { e.session.run(e.ctx, e.tracker) })
	return s, nil
}

// SetProxies sets the proxies in order of preference, which must be the same on
// all nodes, and the number of nodes. Without proxies, watches are direct.
func (s *Shared) SetProxies(proxies []kvstore.Proxy, nodes int) {
	proxies = slices.Clone(proxies[:min(len(proxies), kvstore.MaxProxies)])
	s.state.Lock()
	changed := !s.decided || !slices.Equal(proxies, s.proxies)
	s.proxies = proxies
	s.decided = true
	s.nodes = nodes
	s.state.Unlock()
	if changed {
		s.checkHealth()
	}
}

// Watch implements Store. prefix must start with Prefix.
func (s *Shared) Watch(ctx context.Context, prefix string) <-chan kvstore.Batch {
	return s.startWatch(ctx, prefix, s)
}

// Status implements Store.
func (s *Shared) Status() kvstore.Status {
	status := s.etcd.Status()
	s.state.Lock()
	defer s.state.Unlock()
	status.Via = s.route.nodes()
	for _, p := range s.penalties {
		if p.finding != "" && time.Now().Before(p.until) && !slices.Contains(status.Findings, p.finding) {
			status.Findings = append(status.Findings, p.finding)
		}
	}
	slices.Sort(status.Findings)
	return status
}

// pageSizerFor returns the sizer for the current route.
func (s *Shared) pageSizerFor(ctx context.Context) pageSizer {
	if r, err := s.awaitRoute(ctx); err == nil && r.kind == routePair {
		return pageSizer{limit: protocol.ListPage, timeout: func() time.Duration { return proxyPageTimeout }}
	}
	return s.newPageSizer()
}

// streamFor follows a watch's changes until the route changes or fails.
func (s *Shared) streamFor(ctx context.Context, w *watch, generation <-chan struct{}) error {
	r, err := s.awaitRoute(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := r.bound(ctx)
	defer cancel()
	switch r.kind {
	case routePair:
		err = s.streamPair(ctx, r, w, generation)
	case routeProxy:
		err = s.streamHistory(ctx, w, generation)
	default:
		err = w.stream(ctx, generation)
	}
	if r.ctx.Err() != nil {
		return errRerouted
	}
	return err
}

// recordReadFailure counts a failed read against a proxy. One that passes the health
// check but keeps failing reads would otherwise be used forever.
func (s *Shared) recordReadFailure(node string, cause error) {
	s.state.Lock()
	s.readFailures[node]++
	failing := s.readFailures[node] >= maxReadFailures
	s.state.Unlock()
	if failing {
		s.avoid(node, penalty{until: time.Now().Add(stallPenalty)}, cause)
	}
	s.checkHealth()
}

// progressed records that the current route has delivered changes.
func (s *Shared) progressed() {
	s.state.Lock()
	defer s.state.Unlock()
	clear(s.readFailures)
	s.delivered = time.Now()
}

func (s *Shared) avoid(node string, p penalty, cause error) {
	s.log.Warn("avoiding a node as a proxy for a peer's etcd", "node", node,
		"for", time.Until(p.until).Round(time.Second), "cause", cause)
	s.state.Lock()
	if s.penalties[node].until.Before(p.until) {
		s.penalties[node] = p
	}
	delete(s.readFailures, node)
	s.state.Unlock()
	s.checkHealth()
}

// conflict handles two proxies that forwarded different data. Either may be wrong,
// so both are avoided.
func (s *Shared) conflict(r *route, revision int64) error {
	nodes := r.nodes()
	err := fmt.Errorf("nodes %s and %s forwarded different data for revision %d", nodes[0], nodes[1], revision)
	p := penalty{
		until: time.Now().Add(conflictPenalty),
		finding: err.Error() + ", which was ignored: " +
			"one of them may be compromised, or the members of that etcd hold different data",
	}
	for _, node := range nodes {
		s.avoid(node, p, err)
	}
	return err
}
