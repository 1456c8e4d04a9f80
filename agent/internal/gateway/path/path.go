// Package path programs the kernel so that connections to Gateways reach
// the gateway proxy, and elects the node that responds to ARP and NDP for each
// load balancer address.
//
// A node is elected only while it can serve the address: see readiness.go. The
// package must not depend on the proxy or on where rows come from.
package path

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/lb/routing/served"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

// recheckInterval is the interval for retrying failures and for polling the node's
// listeners, which no event reports.
const recheckInterval = 2 * time.Second

// Kernel is the part of datapath.Gateway that a Path uses.
type Kernel interface {
	Add(datapath.GatewayPaths) error
	Retain(datapath.GatewayPaths) error
	Attachment() *datapath.Attachment
	Listening() bool
	ProxiedIPs() (map[netip.Addr]bool, error)
	Announced() ([]datapath.Announcement, error)
	Announce([]datapath.Announcement) error
	Advertise([]datapath.Announcement) error
	Probe([]datapath.Announcement) error
}

// Config holds a Path's dependencies.
type Config struct {
	Tables    *table.Tables
	Node      identity.Node
	Gateway   Kernel
	Routes    *host.VirtualIPs
	Rules     *host.GatewayRules
	Solicited *host.Solicited
	// Synced is closed once the tables have the cluster's nodes and Services. Complete
	// reports whether they have all gateway rows. Call Path.Again when either changes.
	Synced   <-chan struct{}
	Complete func() bool
	// Restored, if set, reports whether the tables have the last known nodes and
	// rows instead. That is enough to elect announcers, but not to prune. It too must
	// wait for the Services, or a Gateway would claim all ports of a shared address.
	Restored func() bool
	// PeersSynced reports whether the tables have all peers' backends. Call Path.Again
	// when that changes.
	PeersSynced func() bool
	// Excluded, if set, reports whether the node is excluded from external load
	// balancers. Call Path.Again when that changes.
	Excluded func() bool
	// HostPorts, if set, returns the TCP host ports of the node's pods. They have no
	// listener, and get a connection before the proxy would.
	HostPorts func() []uint16
	// WaitFile exists while the node has not read all peers since its boot.
	WaitFile string
	// Report, if not nil, receives the state of the Gateways' addresses. It must
	// not block.
	Report func(served.Report)
	// Guard rejects addresses that are in use, such as pods' and etcd's.
	Guard lb.Guard
	// Reserved holds the agent's own TCP listeners that no Gateway may take over.
	Reserved []netip.AddrPort
	// SetSubnets publishes the node's subnets.
	SetSubnets func(context.Context, []netip.Prefix)
	Log        *slog.Logger
}

// An Election exchanges with the other nodes who is ready to announce addresses, as
// gossip does.
type Election interface {
	// SetReadiness publishes this node's readiness.
	SetReadiness(gossip.Readiness)
	// Readinesses returns the other nodes'. Call Path.Reelect when they change.
	Readinesses() map[string]*gossip.Readiness
}

// Path keeps the kernel in sync with the tables Gateways and Announcements.
type Path struct {
	cfg    Config
	follow *table.Follow
	// applied is the plan in the kernel, and pruned whether stale entries were
	// removed with it.
	applied    *plan
	pruned     bool
	attachment *datapath.Attachment
	announcer  announcer
	// failed is true if the last plan could not be applied.
	failed    bool
	readiness readiness
	// busy is that of the last plan.
	busy []uint16
	// externalIPs is what onService records.
	externalIPs map[lb.Name][]netip.Addr
	// published is the readiness that the other nodes have.
	published gossip.Readiness
	reelect   atomic.Bool
	// serving is true while a gateway proxy takes connections.
	serving atomic.Bool

	mu            sync.Mutex
	problems      problem.Latest
	announcements []api.Announcement
}

// New returns a Path that changes nothing until Run is called.
func New(cfg Config) *Path {
	p := &Path{cfg: cfg, announcer: announcer{cfg: cfg}, externalIPs: map[lb.Name][]netip.Addr{}}
	held, _ := cfg.Gateway.Announced() // The announcer reports a failure.
	r := &p.readiness
	r.resumed = len(held) > 0
	hadProxy := cfg.Gateway.Listening()
	r.proxyUp, r.peersSynced = hadProxy, r.resumed && !waitMarker(cfg.WaitFile).exists()
	p.published, _ = r.update(condition{
		serving: hadProxy, listening: hadProxy, links: cfg.Gateway.Attachment().Links,
	}, time.Now())
	t := cfg.Tables
	a := &p.announcer
	p.follow = table.NewFollow(t,
		table.Each(t.Gateways, markStale[*routing.Gateway](a)),
		table.Each(t.Announcements, markStale[*routing.Announcement](a)),
		table.Each(t.Nodes, markStale[identity.Node](a)),
		table.Each(t.Liveness, markStale[identity.Liveness](a)),
		table.Each(t.Services, p.onService),
		table.While(t.Backends,
			func() bool { return len(a.local) > 0 },
			func(b lb.Backend) { a.stale = a.stale || a.local[b.Service] },
			func() { a.stale = true }),
	)
	return p
}

func markStale[T any](a *announcer) func(statedb.ReadTxn, T, bool) error {
	return func(statedb.ReadTxn, T, bool) error {
		a.stale = true
		return nil
	}
}

// Again makes Run reevaluate the inputs that are not tables. It never blocks.
func (p *Path) Again() { p.follow.Again() }

// SetServing records whether a gateway proxy takes connections. It never blocks.
func (p *Path) SetServing(serving bool) {
	p.serving.Store(serving)
	p.Again()
}

// Reelect makes Run repeat the election. It never blocks.
func (p *Path) Reelect() {
	p.reelect.Store(true)
	p.Again()
}

// InitialReadiness returns the node's readiness until Run has assessed it. Call it
// before Run.
func (p *Path) InitialReadiness() gossip.Readiness { return p.published }

// Problems describes the addresses that are not served or not announced.
func (p *Path) Problems() problem.List { return p.problems.Problems() }

// Announcements returns each address's announcer as this node sees it.
func (p *Path) Announcements() []api.Announcement {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.announcements
}

// Run reconciles until ctx is done. The kernel keeps its state afterwards.
func (p *Path) Run(ctx context.Context, election Election) error {
	p.announcer.election = election

	var due time.Time
	wasComplete := false
	hasServices := false
	p.markWaiting()
	p.report()
	return p.follow.Run(ctx, func(statedb.ReadTxn) (time.Time, error) {
		if now := p.cfg.Gateway.Attachment(); !reflect.DeepEqual(now, p.attachment) {
			p.attachment = now
			p.announcer.stale = true
			p.cfg.SetSubnets(ctx, now.Subnets())
		}
		// Check these before reading the tables, so that the snapshot is at least
		// as new.
		synced := wait.IsClosed(p.cfg.Synced)
		restored := p.cfg.Restored != nil && p.cfg.Restored()
		if (synced || restored) && !hasServices {
			// This iteration's calls of onService may predate the list of Services.
			hasServices = true
			p.Again()
			return time.Time{}, nil
		}

		complete := synced && p.cfg.Complete()
		again := p.assess(complete || restored || p.announcer.held != nil)
		defer p.publish()
		if !synced && !restored {
			return again, nil
		}
		if complete != wasComplete {
			p.announcer.stale = true
			wasComplete = complete
		}
		if p.announcer.stale || (!due.IsZero() && !time.Now().Before(due)) {
			due = p.step(p.cfg.Tables.DB.ReadTxn(), complete, restored)
		}
		return wait.Earliest(due, again), nil
	})
}

// assess updates this node's readiness, and returns when it must run again.
func (p *Path) assess(electing bool) time.Time {
	a := &p.announcer
	before := p.readiness
	own, again := p.readiness.update(condition{
		electing: electing, peersSynced: p.cfg.PeersSynced(), failed: p.failed,
		serving: p.serving.Load(), listening: p.cfg.Gateway.Listening(), links: p.attachment.Links,
		excluded: p.cfg.Excluded != nil && p.cfg.Excluded(),
	}, time.Now())
	if p.reelect.Swap(false) || !own.Equal(&a.own) {
		a.own = own
		a.stale = true
	}
	if before.peersSynced != p.readiness.peersSynced {
		p.markWaiting()
	}
	if !electing && p.readiness.resumed && !p.readiness.proxyUp {
		if err := p.withdrawProxied(); err != nil {
			p.cfg.Log.Error("failed to withdraw the addresses of this node's lost gateway proxy", "error", err)
		}
	}
	return again
}

// withdrawProxied removes the earlier agent's announcements that need the proxy.
func (p *Path) withdrawProxied() error {
	proxied, proxiedErr := p.cfg.Gateway.ProxiedIPs()
	all, err := p.cfg.Gateway.Announced()
	needsProxy := func(a datapath.Announcement) bool { return proxied[a.Address] }
	err = errors.Join(proxiedErr, err)
	if err != nil || !slices.ContainsFunc(all, needsProxy) {
		return err
	}
	return p.cfg.Gateway.Announce(slices.DeleteFunc(all, needsProxy))
}

// publish sends the readiness to the other nodes, once the kernel matches it.
func (p *Path) publish() {
	own := p.announcer.own
	own.BusyPorts = p.busy
	if !own.Equal(&p.published) {
		p.published = own
		p.announcer.election.SetReadiness(own)
	}
}

func (p *Path) markWaiting() {
	if err := waitMarker(p.cfg.WaitFile).set(!p.readiness.peersSynced); err != nil {
		p.cfg.Log.Warn("the agent's next restart may move load balancer addresses", "error", err)
	}
}

// report passes on the state of the Gateways' addresses. The first report in a
// cluster makes the controller expect one for each.
func (p *Path) report() {
	if p.cfg.Report != nil {
		p.cfg.Report(p.announcer.report)
	}
}

// step returns when it must run again even if nothing changes.
func (p *Path) step(read statedb.ReadTxn, complete, restored bool) (again time.Time) {
	now := time.Now()
	want, n := p.plan(read)
	p.busy = want.busy
	servingErr := p.apply(want, complete)
	again, announcingErr := p.announcer.step(read, want, n, complete || restored, now)
	if failed := servingErr != nil; failed != p.failed {
		p.failed = failed
		p.Again()
	}
	p.report()
	setStatus(read, p.cfg.Tables.Gateways, servingErr)
	setStatus(read, p.cfg.Tables.Announcements, announcingErr)

	problems := slices.Concat(want.problems, p.announcer.problems)
	if err := errors.Join(servingErr, announcingErr); err != nil {
		problems = append(problems,
			problem.New(problem.Gateway,
				"some Gateway or load balancer addresses may be unreachable on this node: %v", err))
	}
	if want.contested || servingErr != nil || announcingErr != nil {
		again = wait.Earliest(again, now.Add(recheckInterval))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	logged := p.problems.Problems().Messages()
	for _, message := range problems.Messages() {
		if !slices.Contains(logged, message) {
			p.cfg.Log.Warn(message)
		}
	}
	p.problems.Set(problems...)
	p.announcements = p.announcer.announcements
	return again
}

func (p *Path) plan(read statedb.ReadTxn) (plan, node) {
	t := p.cfg.Tables
	var gateways []*routing.Gateway
	for row := range t.Gateways.All(read) {
		gateways = append(gateways, row.Object)
	}
	nodeIPs := sync.OnceValue(func() map[netip.Addr]bool {
		all := map[netip.Addr]bool{}
		for row := range t.Nodes.All(read) {
			all[row.Object.Address], all[row.Object.OtherAddress] = true, true
		}
		return all
	})
	n := node{
		addresses: p.attachment.Addresses, reserved: p.cfg.Reserved,
		isNode: func(a netip.Addr) bool { return nodeIPs()[a] }, reject: p.reject,
	}
	want := newPlan(gateways, n)
	if want.contested {
		var err error
		n.listening, err = datapath.ListeningPorts()
		if p.cfg.HostPorts != nil {
			n.hostPorts = p.cfg.HostPorts()
		}
		want = newPlan(gateways, n)
		if err != nil {
			want.problems = append(want.problems, problem.New(problem.Gateway,
				"Gateways may take over ports of this node's processes: %v", err))
		}
	}
	want.served = servedDestinations(want.GatewayPaths, p.externalIPs)
	// Connections from numbered nodes come through the tunnel, with their identity.
	if p.cfg.Node.Chained && !p.cfg.Node.Numbered() && len(gateways) > 0 {
		want.Sources = p.sources(read)
	}
	return want, n
}

func (p *Path) reject(a netip.Addr) string {
	if !a.IsGlobalUnicast() || a.Is4In6() || a.Zone() != "" {
		return "it is not a global unicast address"
	}
	return p.cfg.Guard(p.cfg.Node.Cluster, a)
}

// sources returns the addresses that this cluster's other gateway proxies
// connect from.
func (p *Path) sources(read statedb.ReadTxn) map[netip.Addr]bool {
	all := map[netip.Addr]bool{}
	nodes := p.cfg.Tables.Nodes
	for row := range nodes.Prefix(read, nodes.ByKey(p.cfg.Node.Cluster+"/")) {
		if n := &row.Object; !n.Local {
			for _, a := range n.PodSides() {
				all[a] = true
			}
		}
	}
	return all
}

// apply writes a plan. An address is in the BPF maps for as long as it has a
// route. Nothing is removed unless the rows are complete.
func (p *Path) apply(want plan, complete bool) error {
	if p.applied != nil && p.pruned == complete && reflect.DeepEqual(*p.applied, want) {
		return nil
	}
	p.applied = nil
	if err := p.cfg.Gateway.Add(want.GatewayPaths); err != nil {
		return err
	}
	err := p.cfg.Routes.Add(want.Virtual)
	if want.gateways > 0 {
		err = errors.Join(err, p.cfg.Rules.Serve(want.clusterIPs, want.served))
	}
	if complete {
		err = errors.Join(err, p.prune(want))
	}
	if err == nil {
		p.applied = &want
		p.pruned = complete
	}
	return err
}

func (p *Path) prune(want plan) error {
	if err := p.cfg.Routes.Retain(want.Virtual); err != nil {
		return err
	}
	if err := p.cfg.Gateway.Retain(want.GatewayPaths); err != nil || want.gateways > 0 {
		return err
	}
	return p.cfg.Rules.Clear()
}

// setStatus sets the status of a table's rows, which are applied together.
func setStatus[T any](read statedb.ReadTxn, rows table.Table[T], err error) {
	status := &table.Status{Kind: table.Done, At: time.Now()}
	if err != nil {
		status.Kind, status.Error = table.Failed, err.Error()
	}
	for row := range rows.All(read) {
		if old := row.Status(); old.Kind != status.Kind || old.Error != status.Error {
			row.Answer(status)
		}
	}
	rows.Answered()
}
