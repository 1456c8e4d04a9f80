package peering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/connectlock"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/locate"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/internal/scope"
	"causeway/internal/version"
	"causeway/internal/wait/rtt"
)

const (
	// maxSkew is the maximum clock skew between two clusters. The validity of
	// certificates and tokens depends on their clocks.
	maxSkew = 30 * time.Second
	// verifyTimeout limits the wait for a round trip after certificates are
	// exchanged.
	verifyTimeout = 45 * time.Second
	// verifyTrips covers the link, the first sync and all checks. At rtt.Max, a
	// connect still ends within records.JoiningTTL.
	verifyTrips = 24
	// joinTimeout limits a single request of the exchange.
	joinTimeout = 10 * time.Second
)

// ConnectOptions holds the options for Connect.
type ConnectOptions struct {
	// Isolated keeps both clusters from introducing their other peers, now and later.
	Isolated bool
	// Path forces a path to the token's cluster. Its peers are unaffected.
	Path records.PathChoice
	// Via agrees to connect through this hub, which must be the token's.
	Via string
	// Scope limits what this cluster shares with the token's cluster. A limited
	// scope implies Isolated.
	Scope scope.Scope
	// aliasPodIPs is set by a Peering that rules out real IPs.
	aliasPodIPs bool
	// Widen lets Scope replace a narrower scope of an earlier connection, and accepts
	// introductions of clusters that this one has disconnected.
	Widen bool
	// Missing lists peers of the token's cluster, separated by commas. That cluster is
	// connected already, and is only asked to introduce them.
	Missing string

	// declared is true for a Peering, which needs no Widen for the lists that it has.
	declared bool
}

// connector runs connects, as the joiner.
type connector struct {
	keys    keySource
	node    nodeAccess
	network *peernet.Network
	records *peerstore.Store
	tokens  *tokens.Store
	client  *peerclient.Client
	merger  *merger
	locator *locate.Locator
}

// connect implements [Service.Connect].
func (n *connector) connect(
	ctx context.Context, local *localCluster, t tokens.Token, o ConnectOptions, report func(Event),
) error {
	lock, err := connectlock.Acquire(ctx, &local.Env)
	if err != nil {
		return err
	}
	defer lock.Release(ctx)
	var reporting sync.Mutex
	began := time.Now()
	ordered := func(e Event) { // checks from both sides finish concurrently
		reporting.Lock()
		defer reporting.Unlock()
		e.At = time.Since(began)
		report(e)
	}
	if o.Missing != "" {
		by := &introduction{connector: n, local: local, progress: progress{ordered, began}}
		return by.complete(ctx, t.Cluster, strings.Split(o.Missing, ","), lock)
	}

	attempt := func() (*connect, error) {
		c := n.newConnect(local, t, progress{ordered, began})
		c.widen = o.Widen
		c.declared = o.declared
		c.isolated = o.Isolated || o.Scope.Limited()
		c.choice = o.Path
		c.scope = o.Scope
		c.aliasPodIPs = o.aliasPodIPs
		c.consents = !o.Isolated
		c.lock = lock
		c.via = o.Via
		c.requested = true

		if handled, err := (readdresser{c}).run(ctx); handled {
			c.isolated = true // A repair introduces nobody.
			return c, err
		}
		return c, c.run(ctx)
	}
	c, err := attempt()
	if rpc.RefusalCode(err) == rpc.Refusal_KEYS_DIFFER && !c.merging {
		// Either cluster has rotated its keys since preflight. The token is still unused.
		if local, err = n.node.describe(ctx); err == nil {
			c, err = attempt()
		}
	}
	if err != nil || c.isolated {
		return err
	}
	if c.merge != nil {
		return c.finishMerge(ctx)
	}
	by := &introduction{connector: n, local: local, progress: c.progress, own: c.own, peer: c.peer, widen: o.Widen}
	if c.own.Leads {
		return by.introduceOwnPeers(ctx)
	}
	return by.connectPeers(ctx, c.issuer.Peers, lock)
}

func (n *connector) newConnect(local *localCluster, t tokens.Token, p progress) *connect {
	return &connect{connector: n, local: local, progress: p, network: n.network, token: t}
}

// progress reports the events of a connect and of its introductions.
type progress struct {
	report func(Event)
	began  time.Time
}

// done reports a new connection. path is from [describePath].
func (r progress) done(p records.Peer, path string) { r.report(doneEvent(p, path, r.began)) }

func doneEvent(p records.Peer, path string, began time.Time) Event {
	text := fmt.Sprintf("connected with %s (ID %d) in %s, path: %s",
		p.Name(), p.Cluster.ID, time.Since(began).Round(100*time.Millisecond), path)
	return Event{Stage: StageDone, Peer: p.Name(), Text: text, Path: p.Choice(), Notice: p.Path.Indirect()}
}

// connect is the state of an attempt to join one cluster.
type connect struct {
	connector *connector
	local     *localCluster
	progress
	issuerConn
	// consents is true if this cluster's command asks for introductions. The token,
	// a scope or a hub may still make the connection isolated.
	consents bool
	isolated bool
	choice   records.PathChoice
	// requested is false in an introduction, where a peer has supplied the token.
	requested bool
	via       string
	// scope, widen and declared are the options that lead to terms.
	scope           scope.Scope
	aliasPodIPs     bool
	widen, declared bool
	terms           peerstore.Terms
	own             preflight.Side
	issuer          preflight.Side
	// request is the issuer's CSR for its user in the local etcd.
	request []byte
	// planned is what the issuer's CIDRs will get, unless something
	// changes meanwhile.
	planned addressplan.Allocation
	// aliasedThere is true if the issuer rejects some of this cluster's real IPs.
	aliasedThere bool
	peer         records.Peer
	undo         undo
	// rejected explains why better paths are not used. fallbacks holds the
	// worse paths, whose trials may still be running.
	rejected  []error
	fallbacks []*trial
	trials    sync.WaitGroup
	linkKey   records.LinkKey
	// lock is nil in an introduction, which never merges. merging is true if preflight
	// has found two meshes, and merge is set once they are locked.
	lock    *connectlock.Lock
	merging bool
	merge   *merge
}

// run joins the cluster, and rolls back on failure.
func (c *connect) run(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		c.trials.Wait()
		if c.merge != nil {
			c.merge.hold.release()
		}
		if c.link != nil {
			c.link.Close()
		}
	}()
	err = c.preflight(ctx)
	join := c.join
	if err == nil && c.merging {
		join, err = c.joinMeshes, c.prepareMerge(ctx)
	}
	if err != nil {
		return err
	}
	c.plan()
	if err = join(ctx); err == nil {
		err = c.verifyAnyPath(ctx)
	}
	if err == nil {
		err = c.confirm(ctx)
	}
	if err != nil {
		c.rollBack(ctx, err)
		return err
	}
	c.done(c.peer, describePath(ctx, c.connector.node, c.peer))
	return nil
}

func (c *connect) withTimeout(
	ctx context.Context, base time.Duration, trips int,
) (context.Context, context.CancelFunc) {
	return c.network.WithTimeout(ctx, c.token.Cluster, base, trips)
}

func (c *connect) info(stage Stage, format string, args ...any) {
	c.report(Event{Stage: stage, Peer: c.token.Cluster, Text: fmt.Sprintf(format, args...)})
}

// notice reports a consequence of connecting that the user may not expect.
func (c *connect) notice(stage Stage, format string, args ...any) {
	c.report(Event{Stage: stage, Peer: c.token.Cluster, Text: fmt.Sprintf(format, args...), Notice: true})
}

func (c *connect) checkReporter(stage Stage) func(peercheck.Check) {
	return func(check peercheck.Check) { c.report(Event{Stage: stage, Peer: c.token.Cluster, Check: &check}) }
}

// preflight finds all obstacles to connecting. It writes nothing.
func (c *connect) preflight(ctx context.Context) (err error) {
	if c.own, err = c.local.side(ctx); err != nil {
		return err
	}
	if err := c.checkToken(); err != nil {
		return err
	}
	if err := c.checkOwnNodes(ctx); err != nil {
		return err
	}
	if err := c.agreeOnHub(ctx); err != nil {
		return err
	}
	if err := c.agreeOnTerms(ctx); err != nil {
		return err
	}
	if now := c.local.Now(); now.After(c.token.Expires) {
		// The issuer's clock decides. If the clocks disagree, the clock check
		// reports it.
		c.notice(StagePreflight, "the token expired %s ago according to this node's clock",
			now.Sub(c.token.Expires).Round(time.Second))
	}
	if err := c.dial(ctx, c.own, c.checkReporter(StagePreflight)); err != nil {
		return err
	}
	resp, err := c.describeIssuer(ctx)
	if err != nil {
		return err
	}
	if err := c.findPath(ctx, resp); err != nil {
		return err
	}
	c.linkKey = records.NewLinkKey(nil)
	c.planned, _, err = c.local.tryAliases(ctx, c.own, c.issuer, c.terms)
	return err
}

// checkToken returns the conflicts that can be detected without contacting
// the issuer.
func (c *connect) checkToken() error {
	switch t := c.token; {
	case t.Authority == c.own.Authority:
		return errors.New(preflight.SameAuthority(c.local.Self.Cluster, t.Cluster))
	case t.Mesh != c.local.Mesh:
		return fmt.Errorf("the token is for mesh %s, but this cluster is in mesh %s: set the same gossip.mesh in both",
			t.Mesh, c.local.Mesh)
	case t.Cluster == c.local.Self.Cluster:
		return fmt.Errorf("both clusters are named %s: change cluster.name in one of them", t.Cluster)
	}
	return nil
}

// checkOwnNodes reports an unsupported node of this cluster as a conflict, so that a
// Peering's status does not blame the peer.
func (c *connect) checkOwnNodes(ctx context.Context) error {
	err := c.local.checkNodeVersions(ctx)
	if errors.Is(err, version.ErrUnsupported) {
		return &ConflictError{Cluster: c.token.Cluster, Conflicts: []string{err.Error()}}
	}
	return err
}

// describeIssuer requests the issuer's description and compares clocks.
func (c *connect) describeIssuer(ctx context.Context) (*rpc.LookResponse, error) {
	began := time.Now()
	resp, err := c.look(ctx, c.own, false)
	if err != nil {
		return nil, err
	}
	took := time.Since(began)
	received := c.local.Now()
	if c.issuer, err = c.readIssuer(resp); err != nil {
		return nil, err
	}
	if slices.Contains(c.token.Transit, c.endpoint) { // it may come from a Peering, or be outdated
		c.issuer.Exposure.Transit = hostport.Merged([]string{c.endpoint}, c.issuer.Exposure.Transit)
	}
	c.request = resp.GetRequest()
	c.agreeOnIntroductions(!resp.GetIsolated())
	return resp, c.checkClock(time.UnixMilli(resp.GetClock()), received, took)
}

// ErrRenumbered means that the local cluster is switching to a new ID because
// its current one is taken. Retry with the same token after the agents have
// restarted.
var ErrRenumbered = errors.New(
	"the cluster is changing its ID and its agents are restarting; connect again with the same token")

func (c *connect) renumber(ctx context.Context, id identity.ClusterID) error {
	c.info(StageRenumber,
		"cluster ID %d of %s is already used in the mesh of %s: switching to ID %d and restarting the agents",
		c.own.Info.ID, c.own.Info.Name, c.token.Cluster, id)
	if err := c.local.Renumber(ctx, id); err != nil {
		return err
	}
	return ErrRenumbered
}

// ConflictError lists all conflicts that prevent two clusters from connecting.
// Each is one sentence that includes the fix.
type ConflictError struct {
	Cluster   string
	Conflicts []string
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("cannot connect with cluster %s: %s", e.Cluster, strings.Join(e.Conflicts, "; "))
}

// readIssuer parses the issuer's description, and rejects a cluster that does
// not match the token or runs an unsupported version.
func (c *connect) readIssuer(resp *rpc.LookResponse) (preflight.Side, error) {
	if got := resp.GetIssuer().GetProtocol(); got != preflight.Protocol {
		conflict := preflight.ProtocolConflict(c.local.Self.Cluster, preflight.Protocol, c.token.Cluster, got)
		return preflight.Side{}, errors.New(conflict)
	}
	issuer, err := preflight.ParseSide(resp.GetIssuer())
	if err != nil {
		return preflight.Side{}, fmt.Errorf("cluster %s sent invalid cluster information: %w", c.token.Cluster, err)
	}
	if issuer.Info.Name != c.token.Cluster || issuer.Authority != c.token.Authority {
		return preflight.Side{}, fmt.Errorf("the token is from cluster %s, but cluster %s responded at %s",
			c.token.Cluster, issuer.Info.Name, c.endpoint)
	}
	if err := preflight.CheckVersion(issuer.Info); err != nil {
		return preflight.Side{}, err
	}
	issuer.Hub = c.token.Hub
	return issuer, nil
}

// checkClock checks the time that the issuer read during a request.
func (c *connect) checkClock(theirs, received time.Time, took time.Duration) error {
	skew := rtt.Skew(theirs, received.Add(-took), received)
	ahead := "ahead of"
	if skew < 0 {
		ahead = "behind"
		skew = -skew
	}
	check := peercheck.Check{
		Name: peercheck.CheckClock, From: c.local.Self.Cluster, To: c.token.Cluster,
		Target: c.endpoint, Outcome: peercheck.OK, Took: took,
		Detail: fmt.Sprintf("%s's clock is %s %s this node's", c.token.Cluster, skew.Round(time.Millisecond), ahead),
	}
	if skew < time.Millisecond {
		check.Detail = "in sync, to within " + max(took.Round(time.Millisecond), time.Millisecond).String()
	}
	if skew > maxSkew {
		check.Outcome = peercheck.Failed
		check.Cause = fmt.Sprintf(
			"certificates and tokens require clocks within %s of each other: synchronize them, for example with NTP",
			maxSkew)
	}
	c.checkReporter(StagePreflight)(check)
	if check.Outcome != peercheck.OK {
		return &peernet.CheckError{Check: check, Err: nil}
	}
	return nil
}

// plan reports the planned changes.
func (c *connect) plan() {
	i := c.issuer.Info
	c.info(StagePlan, "%s has cluster ID %d, pod CIDR %s, service CIDR %s, version %s",
		i.Name, i.ID, formatPrefixes(i.PodCIDRs), formatPrefixes(i.ServiceCIDRs), i.Version)
	c.planPath()
	c.planAliases()
	c.info(StagePlan, "%s and %s each get a user in the other's etcd, with read-only access to its exports",
		c.own.Info.Name, i.Name)
	if c.merge != nil {
		c.planMerge()
		return
	}
	if string(c.own.Ring) != string(c.issuer.Ring) {
		follower := c.own.Info.Name
		leader := i.Name
		if c.own.Leads {
			follower, leader = leader, follower
		}
		c.info(StagePlan, "%s will switch to the gossip keys of %s's mesh", follower, leader)
	}
	var joined, apart []string
	for _, k := range c.issuer.Peers {
		switch _, already := c.own.Peer(k.Info.Name); {
		case k.Info.Name == c.own.Info.Name || already || k.State != records.Connected:
		case c.isolated || !k.Introduced:
			apart = append(apart, k.Info.Name)
		default:
			joined = append(joined, k.Info.Name)
		}
	}
	if len(joined) > 0 {
		c.info(StagePlan, "peers of %s that will be connected next: %s", i.Name, strings.Join(joined, ", "))
	}
	if len(apart) > 0 {
		c.notice(StagePlan, "peers of %s that will not be connected, because a connection lacks --introduce: %s",
			i.Name, strings.Join(apart, ", "))
	}
}

// planAliases reports which CIDRs get aliases.
func (c *connect) planAliases() {
	i := c.issuer.Info
	if c.own.Info.AliasesAll(i) {
		c.noticeByAddress()
		return
	}
	if c.requested && c.own.Path == records.ChooseDirect {
		c.notice(StagePlan, "pods that connect to the other cluster's node IPs will use the tunnel, and must reconnect: "+
			"for firewalls and allow lists, see docs/use/ports.md#existing-traffic-between-the-clusters")
	}
	for _, a := range c.planned.Aliases {
		why := cmp.Or(c.planned.Obstacles[a.Real], "overlaps another cluster's CIDR")
		if a.Local.IsValid() {
			c.notice(StagePlan, "%s of %s %s: %s will use the alias %s", a.Real, i.Name, why, c.own.Info.Name, a.Local)
		} else {
			c.notice(StagePlan, "%s of %s %s and is too large for an alias: "+
				"clients in %s reach global services through their own cluster's IPs",
				a.Real, i.Name, why, c.own.Info.Name)
		}
	}
	if len(records.PodAliases(c.planned.Aliases, i)) > 0 {
		c.notice(StagePlan, "%s; these need pod CIDRs that do not overlap", aliasLimits)
	}
	if slices.ContainsFunc(c.issuer.Others(c.own), func(other identity.ClusterInfo) bool {
		return slices.ContainsFunc(other.Ranges(), func(r netip.Prefix) bool {
			return records.OverlapsAny(r, c.own.Info.Ranges())
		})
	}) {
		c.notice(StagePlan, "%s will assign aliases to the overlapping CIDRs of %s: see clustermesh peers there",
			i.Name, c.own.Info.Name)
	}
}

// verify checks that packets make the round trip in both directions.
func (c *connect) verify(ctx context.Context) error {
	ctx, cancel := c.withTimeout(ctx, verifyTimeout, verifyTrips)
	defer cancel()
	var fallingBack sync.Mutex
	report := func(check peercheck.Check) {
		if errors.Is(ctx.Err(), context.Canceled) {
			return // the check failed because it was canceled
		}
		c.checkReporter(StageVerify)(check)
		if check.Outcome == peercheck.Failed {
			fallingBack.Lock()
			defer fallingBack.Unlock()
			if _, ok := c.nextPath(); ok {
				cancel() // the other checks would only delay the next path
			}
		}
	}
	there := make(chan error, 1)
	go func() {
		there <- c.callPeer(ctx, func(l *rpc.Link) error { return c.connector.client.RemoteVerify(ctx, l, true, report) })
	}()
	here := c.local.Verify(ctx, c.peer, true, report)
	if here != nil {
		here = fmt.Errorf("as seen from cluster %s: %w", c.local.Self.Cluster, here)
		cancel() // the peer's remaining results no longer matter
	}
	theirs := <-there
	if here != nil && (errors.Is(theirs, context.Canceled) || rpc.CodeOf(theirs) == codes.Canceled) {
		theirs = nil
	}
	if err := errors.Join(here, theirs); err != nil {
		return fmt.Errorf("exchanged certificates with cluster %s, but the connection does not work: %w",
			c.peer.Name(), err)
	}
	return nil
}

// confirm marks both records as Connected.
func (c *connect) confirm(ctx context.Context) error {
	ctx, cancel := c.withTimeout(ctx, joinTimeout, rtt.Request)
	defer cancel()
	err := c.callPeer(ctx, func(l *rpc.Link) error {
		_, err := l.Confirm(ctx, &rpc.ConfirmRequest{})
		return err
	})
	if err != nil {
		return err
	}
	p, found, err := c.connector.records.Get(ctx, c.peer.Name())
	switch {
	case err != nil:
		return err
	case !found || p.Connection() != c.peer.Connection():
		return fmt.Errorf("peer %s was disconnected by another command", c.peer.Name())
	}
	return c.connector.records.MarkConnected(ctx, p)
}

// formatPrefixes formats prefixes as a comma-separated list.
func formatPrefixes(prefixes []netip.Prefix) string {
	texts := make([]string, len(prefixes))
	for i, p := range prefixes {
		texts[i] = p.String()
	}
	return strings.Join(texts, ", ")
}
