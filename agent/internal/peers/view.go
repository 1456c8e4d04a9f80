package peers

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/problem"
	"causeway/internal/wait/rtt"
	"causeway/kvstore/standing"
	"causeway/observe/api"
)

// maxSkew is the maximum clock skew between two clusters. The validity of
// certificates and tokens depends on their clocks.
const maxSkew = 30 * time.Second

// List is Refresh and then Known.
func (p *Peers) List() []api.Peer {
	p.Refresh()
	return p.Known()
}

// Refresh asks the peers for their reports, and waits briefly for them.
func (p *Peers) Refresh() { p.refreshReports(p.cfg.Channels.OfPeers()) }

// Known returns all peers, including those that have left. It sends no request.
func (p *Peers) Known() []api.Peer {
	out := []api.Peer{}
	overview := p.cfg.Gossip.Overview()
	for _, c := range p.cfg.Channels.OfPeers() {
		out = append(out, p.describe(c, overview, true))
	}
	out = append(out, p.cfg.Channels.Left()...)
	slices.SortFunc(out, func(a, b api.Peer) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// leftPeer describes a peer that has disconnected this cluster.
func leftPeer(p records.Peer) api.Peer {
	return api.Peer{
		Name: p.Name(), ID: p.Cluster.ID, State: string(records.Left), Since: p.Since, StoreEndpoints: p.StoreEndpoints,
		Endpoints: p.Endpoints, Declared: p.Declared,
		Why: []string{fmt.Sprintf(
			"peer left: cluster %s has disconnected this cluster; remove it with: %s",
			p.Name(), records.DisconnectCommand(p.Name(), p.Declared))},
		SyncLag: -1, Out: api.Path{Last: -1}, In: api.Path{Last: -1}, Version: p.Cluster.Version,
	}
}

// describe returns a peer's status, with its problems in dependency order. If
// includeRemote is true, it includes the peer's own report.
func (p *Peers) describe(c *Channel, overview gossip.Overview, includeRemote bool) api.Peer {
	record := c.Peer()
	store := c.Store.Status()
	follower := c.Follower.State()
	out := api.Peer{
		Name: c.Cluster, ID: c.ID, Since: record.Since, Why: []string{}, StoreEndpoints: record.StoreEndpoints,
		Endpoints:       record.Endpoints,
		PeerCertExpires: record.UserExpires, Entries: follower.Accepted, Quota: p.cfg.Quota, Excess: store.Excess,
		Refused: p.cfg.Refusals.Total(c.Cluster),
		Version: record.Cluster.Version, SyncLag: -1, Aliases: record.Aliases, IDAlias: record.IDAlias,
		Path: cmp.Or(record.Path, identity.PathDirect), Declared: record.Declared, Scope: record.Scope,
	}
	out.RealCIDRs = record.RealIPs.CIDRs
	out.SpareAliases = record.RealIPs.Spare
	out.Drained = p.cfg.Tables.Drained(p.cfg.Tables.DB.ReadTxn(), c.Cluster)
	out.Labels = record.Labels.Map()
	out.AnnouncedLabels = table.AnnouncedLabels(p.cfg.Tables, p.cfg.Tables.DB.ReadTxn(), c.Cluster).Map()
	if warning := changeWarning(record, time.Now()); warning != "" {
		out.Warnings = append(out.Warnings, warning)
	}
	if follower.Info != nil {
		out.Version = follower.Info.Version
	}
	if !follower.Heartbeat.IsZero() {
		out.SyncLag = max(0, time.Since(follower.Heartbeat).Milliseconds())
	}
	last := p.lastReport(record)
	skew := heartbeatSkew(follower.Ahead, p.cfg.rttTo(c.Cluster))
	if !last.stale() {
		skew = last.clockOffset
	}
	out.ClockSkew = skew.Milliseconds()
	addReason := func(text string) {
		if text != "" {
			out.Why = append(out.Why, text)
		}
	}
	addReason(p.clockProblem(c.Cluster, skew))
	cert := p.certProblem(record, &out)
	addReason(cert)
	control := cmp.Or(cert, p.storeProblem(c))
	out.Control = api.Plane{
		OK: control == "", Detail: cmp.Or(control, fmt.Sprintf("etcd synced at revision %d", store.Revision)),
	}
	if cert == "" && control != "" {
		out.Control.Code = api.CodeEtcdUnreadable
		addReason(control)
	}
	if store.Excess > 0 {
		addReason(fmt.Sprintf("its etcd has %d entries over this node's quota of %d, which are ignored: "+
			"raise peering.quota, or find out why the peer has so many",
			store.Excess, p.cfg.Quota))
	}
	out.Gossip = p.gossipPlane(c.Cluster, overview)
	out.Out = p.cfg.Links.Path(c.Cluster, out.Gossip.OK)
	addReason(out.Out.Problem)
	if !out.Gossip.OK && follower.Accepted == 0 {
		out.Gossip = api.Plane{Detail: fmt.Sprintf("gossip: no node of %s is known yet", c.Cluster)}
	}
	if out.Out.Silent() {
		out.Gossip.Detail = withoutPortAdvice(c.Cluster, out.Gossip)
		last.portFailures = nil
	}
	if !out.Gossip.OK {
		if !last.stale() {
			out.Gossip.Detail = cmp.Or(keyMismatch(keysOf(overview), last.remote), out.Gossip.Detail)
		}
		addReason(out.Gossip.Detail)
	}
	for _, port := range slices.Sorted(maps.Keys(last.portFailures)) {
		if last.portFailures[port] >= portFailureThreshold && last.stillFails(last.queryEnd) {
			addReason(port + " must be open between all nodes of both clusters, in both directions, " +
				"but no node of " + c.Cluster + " responds on it")
		}
	}
	if includeRemote {
		out.In = p.inbound(c, last, out.Out)
		if !out.In.Silent() || !out.Out.Silent() {
			addReason(out.In.Problem)
		}
	}
	out.Nodes = len(overviewNodes(overview, c.Cluster))
	switch {
	case record.State == records.Joining:
		out.State = string(records.Joining)
		if len(out.Why) == 0 {
			addReason("connecting: traffic has not been verified in both directions yet")
		}
	case p.awaitsNews(c, &out, overview):
		out.State = api.PeerUnknown
		out.Why = []string{"the agent has just started, and has not heard from it yet"}
	case len(out.Why) > 0:
		out.State = api.PeerNotConnected
	default:
		out.State = string(records.Connected)
	}
	return out
}

// heartbeatSkew removes a heartbeat's time in transit, which makes the clock of its
// writer seem behind.
func heartbeatSkew(ahead, measured time.Duration) time.Duration {
	const writeLatency = 100 * time.Millisecond
	return max(ahead, 0) + min(ahead+rtt.Timeout(writeLatency, measured, 0), 0)
}

func (p *Peers) clockProblem(cluster string, skew time.Duration) string {
	if skew.Abs() <= maxSkew {
		return ""
	}
	which := "ahead of"
	if skew < 0 {
		which = "behind"
	}
	return fmt.Sprintf("clock: cluster %s is %s %s this node; synchronize the clocks, for example with NTP",
		cluster, skew.Abs().Round(time.Second), which)
}

// certProblem describes a problem with this cluster's certificate for a peer,
// or with the peer's for this cluster.
func (p *Peers) certProblem(record records.Peer, out *api.Peer) string {
	cert, err := pki.ParseCert([]byte(record.Cert))
	if err != nil {
		return "cannot read the certificate for its etcd: " + err.Error()
	}
	out.CertExpires = cert.NotAfter
	now := p.cfg.Now()
	if problem := validityProblem(cert, now); problem != "" {
		fix := "reconnect with a new token from that cluster"
		if now.Before(cert.NotBefore) {
			fix = postdatedFix(record)
		}
		return fmt.Sprintf("certificate: this cluster's certificate for cluster %s %s; %s", record.Name(), problem, fix)
	}
	if !record.UserExpires.IsZero() && now.After(record.UserExpires) {
		return fmt.Sprintf("certificate: cluster %s's certificate for this cluster expired %s ago "+
			"and was not renewed; reconnect with a new token",
			record.Name(), now.Sub(record.UserExpires).Round(time.Second))
	}
	return ""
}

// postdatedFix is the advice for a certificate that is not valid yet. Unlike an
// expired one, a new connection does not replace it.
func postdatedFix(record records.Peer) string {
	return "synchronize the clocks, and if this persists, " + record.HowToReconnect()
}

// validityProblem explains why a certificate is not valid now, or returns "".
func validityProblem(cert *x509.Certificate, now time.Time) string {
	switch {
	case now.After(cert.NotAfter):
		return fmt.Sprintf("expired %s ago", now.Sub(cert.NotAfter).Round(time.Second))
	case now.Before(cert.NotBefore):
		return fmt.Sprintf("is not valid before %s, and this node's clock reads %s",
			cert.NotBefore.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return ""
}

// storeProblem describes a problem with reading a peer's etcd. It omits
// findings, such as a filling disk, that do not prevent reads.
func (p *Peers) storeProblem(c *Channel) string {
	store, problems := c.State(p.cfg.Refusals, c.Peer().Since)
	return strings.Join(problems[len(store.Findings):].Messages(), "; ")
}

// gossipPlane returns the health of gossip with a peer. A node that is not a
// speaker relies on its cluster's speakers.
func (p *Peers) gossipPlane(cluster string, o gossip.Overview) api.Plane {
	speakers := o.Speakers[cluster]
	var members, blocked []string
	var rtt time.Duration
	speaker := false
	for _, pool := range o.Pools {
		for _, m := range pool.Members {
			if pool.Name == "mesh" && m.Node.Cluster == cluster {
				members = append(members, m.Node.Node)
				if m.UDPBlocked {
					blocked = append(blocked, m.Node.Node)
				} else if m.RTT > 0 && (rtt == 0 || m.RTT < rtt) {
					rtt = m.RTT
				}
			}
		}
		speaker = speaker || pool.Name == "mesh"
	}
	var reach identity.Reach
	for _, r := range o.Clusters {
		if r.Cluster == cluster {
			reach = r
		}
	}
	switch {
	case reach.State == identity.Unreachable && refuted(reach, o):
		return api.Plane{OK: true, Detail: reach.Reason + ", but this node reaches it"}
	case reach.State == identity.Unreachable || reach.State == identity.ReachControlPlaneDown:
		return api.Plane{Detail: fmt.Sprintf("gossip: %s is %s: %s", cluster, reach.State,
			cmp.Or(reach.Reason, "none of its nodes responds"))}
	case speaker && len(members) == 0 && slices.Contains(o.Joining, cluster):
		return api.Plane{Detail: "gossip: joining the mesh pool with " + cluster}
	case speaker && len(members) == 0:
		return api.Plane{Code: api.CodeEmptyPool, Detail: fmt.Sprintf(
			"%s; check that port %d is open between the clusters for UDP and TCP", emptyPool(cluster), p.cfg.MeshPort)}
	case len(members) > 0 && len(blocked) == len(members):
		return api.Plane{Detail: fmt.Sprintf(
			"gossip: the nodes of %s respond only over TCP; UDP port %d is blocked between the clusters",
			cluster, p.cfg.MeshPort)}
	case speaker:
		return api.Plane{
			OK: true, Detail: fmt.Sprintf("%d speakers, RTT %s", len(members), rtt.Round(10*time.Microsecond)),
		}
	case reach.State == identity.Reachable:
		return api.Plane{
			OK: true, Detail: fmt.Sprintf("%d speakers, according to this cluster's speakers", len(speakers)),
		}
	}
	return api.Plane{OK: true, Detail: "not checked yet"}
}

// portFailureThreshold is the number of consecutive timeouts after which a TCP port
// counts as blocked. A single response may be lost or late.
const portFailureThreshold = 2

// inboundPath returns the state of the data path from a peer, as the peer reports it.
func (p *Peers) inboundPath(c *Channel, last report) api.Path {
	path := api.Path{Last: -1}
	switch {
	case !last.stale():
	case last.err == nil || !last.stillFails(last.errAt):
		// Reports are fetched on demand, so an old one says nothing, whether it is
		// good or bad: the response of a distant peer may still be on its way.
		return path
	case errors.Is(last.err, records.ErrLeft):
		path.Problem = fmt.Sprintf("peer left: cluster %s has disconnected this cluster", c.Cluster)
		return path
	default:
		path.Problem = fmt.Sprintf(
			"control plane: the status query to the peering API of %s failed (%v) %s ago, so its view is unknown",
			c.Cluster, last.err, time.Since(last.errAt).Round(time.Second))
		return path
	}
	w := last.remote
	if w.RTT == 0 && len(w.Problems) == 0 {
		return path // the peer has only just started probing
	}
	path.Known, path.RTT, path.Loss, path.MTU, path.From = true, api.Milliseconds(w.RTT), w.Loss, w.MTU, w.Node.String()
	if w.RTT > 0 {
		path.Last = (w.Last + time.Since(last.lastResponse)).Milliseconds()
	}
	path.OK = len(w.Problems) == 0
	if !path.OK {
		path.Problem = fmt.Sprintf("reported by %s: %s", w.Node, w.Problems[0])
		path.Code = cmp.Or(w.Code, codeFrom06(w.Problems[0], p.cfg.Self.Cluster))
	}
	return path
}

func overviewNodes(o gossip.Overview, cluster string) (nodes []string) {
	for _, n := range o.Nodes {
		if n.Cluster == cluster {
			nodes = append(nodes, n.Node)
		}
	}
	return nodes
}

// reportedBy names the proxies through which this node knows of an outage.
func reportedBy(via []string) string {
	if len(via) == 0 {
		return ""
	}
	return " (reported by " + strings.Join(via, ", ") + ")"
}

// staleHeartbeat is the heartbeat age at which a connected channel counts as
// stale.
const staleHeartbeat = 20 * time.Second

// State returns the channel's status and problems, with etcd findings first.
func (c *Channel) State(refusals *table.Refusals, started time.Time) (api.Store, problem.List) {
	store := c.Store.Status()
	follower := c.Follower.State()
	s := api.Store{
		Cluster: c.Cluster, ClusterID: c.ID, Local: c.Local, Endpoints: store.Endpoints, Connected: store.Connected,
		Synced: follower.Synced && follower.Info != nil, LastContact: store.LastContact, LastError: store.LastError,
		Revision:   store.Revision,
		Reconnects: store.Reconnects, Entries: follower.Accepted, Refused: refusals.Total(c.Cluster), HeartbeatAge: -1,
		Members: store.Members, MembersAway: store.Silent, Degraded: store.Degraded, Via: store.Via, Space: store.Space,
		Restored: follower.Restored,
	}
	if !follower.Heartbeat.IsZero() {
		s.HeartbeatAge = time.Since(follower.Heartbeat).Milliseconds()
	}
	for _, finding := range store.Findings {
		s.Findings = append(s.Findings, fmt.Sprintf("etcd of cluster %s: %s", c.Cluster, finding))
	}
	if lost := lostEntries(c.Cluster, follower); lost != "" {
		s.Findings = append(s.Findings, lost) // traffic and the watch are unaffected
	}

	problems := problem.Reported(problem.Etcd, s.Findings...)
	fault := func(format string, args ...any) problem.Problem {
		return problem.New(problem.Etcd, "etcd of cluster %s: %s", c.Cluster, fmt.Sprintf(format, args...))
	}
	switch {
	case !store.Connected:
		s.Outage = cmp.Or(store.LastError, "not reached yet") + reportedBy(store.Via) + "; " + stateInUse(follower)
		problems = append(problems, fault("%s", s.Outage).WithCode(problem.CodeEtcdDown).Began(store.LastContact))
	case follower.Lost: // a finding
	case follower.Restored:
		problems = append(problems, fault("connected, but not synced yet; %s", stateInUse(follower)))
	case !s.Synced:
		problems = append(problems, fault("connected, but not synced yet"))
	case s.HeartbeatAge > staleHeartbeat.Milliseconds():
		problems = append(problems, fault("connected, but the last heartbeat was %s ago; "+
			"it may not be accepting writes, or its changes exceed the link's bandwidth",
			time.Since(follower.Heartbeat).Round(time.Second)).Began(follower.Heartbeat))
	case s.HeartbeatAge < 0 && time.Since(started) > staleHeartbeat:
		problems = append(problems, fault("connected, but no heartbeat has arrived; it may not be accepting writes"))
	}

	for i := range problems {
		problems[i].Cluster = c.Cluster
	}
	return s, problems
}

// Section adds the state of each etcd to a status, and returns their problems.
func (c *Channels) Section(s *api.Status, refusals *table.Refusals) (all problem.List) {
	for _, channel := range c.All() {
		store, problems := channel.State(refusals, s.Started)
		s.Stores = append(s.Stores, store)
		if !channel.Local {
			problems = problems[:len(store.Findings)] // The rest are among the peer's reasons.
		}
		all = append(all, problems...)
	}
	return all
}

// stateInUse describes what the node uses in place of a cluster's etcd.
func stateInUse(follower clustermesh.State) string {
	switch follower.Standing() {
	case standing.Unknown:
		return "this agent has no state of that cluster, so it cannot detect failures or changes there"
	case standing.Restored:
		return "using the last known state, saved before the agent restarted"
	}
	return "using the last known state"
}

// lostEntries describes the entries that a cluster's etcd has lost, or returns "".
func lostEntries(cluster string, follower clustermesh.State) string {
	switch {
	case follower.Lost:
		return fmt.Sprintf(
			"etcd of cluster %s lost its data: %d entries are kept in memory until their owners republish them",
			cluster, follower.Held)
	case follower.Held > 0:
		return fmt.Sprintf("etcd of cluster %s lost %d entries that were never deleted, so "+
			"they are kept in memory: agents republish node entries and Kubernetes Services automatically; "+
			"apply any others again, even to delete them",
			cluster, follower.Held)
	}
	return ""
}
