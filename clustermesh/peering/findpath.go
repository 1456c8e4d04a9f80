package peering

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
)

// The joiner's search for a path. Preflight tries the control plane of all
// candidates at once. Only packets can show that the data path works too, so the
// next candidate takes over if verification fails.

// trial is the preflight of one path.
type trial struct {
	// These are copies, because the connect changes its own while a fallback's
	// trial is still running.
	issuerConn
	own, issuer preflight.Side
	path        records.PathChoice
	// The other fields may be read once done is closed.
	done   chan struct{}
	checks []peercheck.Check
	err    error
}

// findPath sets c.own.path to the best path that passes preflight, and c.fallbacks
// to those after it. first is the issuer's response about the direct path.
func (c *connect) findPath(ctx context.Context, first *rpc.LookResponse) error {
	c.own.Leads = preflight.ShouldLead(c.own, c.issuer)
	c.merging = c.lock != nil && mergeplan.Needed(c.own, c.issuer, c.isolated)
	var viable []records.PathChoice
	var fewest []string
	for _, path := range preflight.CandidatePaths(c.own, c.issuer, c.choice) {
		all, err := c.conflictsOn(ctx, path, first)
		switch {
		case err != nil:
			return err
		case len(all) == 0:
			viable = append(viable, path)
			continue
		case fewest == nil || len(all) < len(fewest):
			fewest = all
			c.own.Path = path
		}
		fact, _, _ := strings.Cut(all[0], ": ") // the fix is irrelevant if another path works
		c.rejected = append(c.rejected, fmt.Errorf("%s: %s", path, fact))
	}
	if len(viable) == 0 {
		return c.conflictError(fewest)
	}
	if err := c.renumberIfAlone(ctx); err != nil {
		return err
	}
	var trials []*trial
	for _, path := range viable {
		trials = append(trials, c.startTrial(ctx, path))
	}
	for i, t := range trials {
		<-t.done
		if t.err == nil {
			c.reportTrials(t)
			c.own.Path = t.path
			c.fallbacks = trials[i+1:]
			return nil
		}
		c.rejected = append(c.rejected, fmt.Errorf("%s: %w", t.path, t.err))
	}
	c.reportTrials(trials...)
	err := trials[0].err
	if len(c.rejected) > 1 {
		err = fmt.Errorf("no path to cluster %s works: %w", c.token.Cluster, nodelink.JoinErrors(c.rejected))
	}
	if wait.Expired(ctx) {
		return err
	}
	return &preflight.NoPathError{Err: err, Advice: preflight.PathAdvice(c.own, c.issuer, c.choice)}
}

// ownSideOn returns this cluster's description for a request about a path.
func (c *connect) ownSideOn(path records.PathChoice) preflight.Side {
	own := c.own
	own.Path = path
	return own
}

// conflictsOn returns the conflicts that either cluster finds on a path.
func (c *connect) conflictsOn(
	ctx context.Context, path records.PathChoice, resp *rpc.LookResponse,
) (all []string, err error) {
	own := c.ownSideOn(path)
	if obstacle := preflight.PathObstacle(own, c.issuer, path); obstacle != "" {
		return []string{obstacle}, nil
	}
	if path != records.ChooseDirect || own.Leads {
		if resp, err = c.look(ctx, own, false); err != nil {
			return nil, err
		}
	}
	c.aliasedThere = resp.GetAliasesPods()
	_, aliasConflicts, err := c.local.tryAliases(ctx, own, c.issuer, c.terms)
	if err != nil {
		return nil, err
	}
	all = append(preflight.Conflicts(own, c.issuer), aliasConflicts...)
	for _, conflict := range resp.GetConflicts()[:min(len(resp.GetConflicts()), 64)] {
		if sentence := nodelink.Sanitize(conflict); !slices.Contains(all, sentence) {
			all = append(all, sentence)
		}
	}
	if c.merging {
		all = hostport.Except(all, preflight.MeshConflicts(own, c.issuer))
	}
	return all, nil
}

// conflictError returns the conflicts of c.own.path as an error.
func (c *connect) conflictError(all []string) error {
	all, code := mergeplan.WithoutMeshAdvice(all, c.own, c.issuer)
	err := rpc.WithCode(code, &ConflictError{Cluster: c.token.Cluster, Conflicts: all})
	if k, ok := c.own.Peer(c.token.Cluster); ok && k.State == records.Connected && !k.Replaceable && !c.choice.IsAuto() &&
		k.Authority == c.issuer.Authority {
		if k.Declared {
			return fmt.Errorf("%w; to change only the path, set spec.path in the Peering %s instead", err, k.Info.Name)
		}
		return fmt.Errorf("%w; to change only the path, run this in %s instead: clustermesh peers set-path %s %s",
			err, c.own.Info.Name, c.token.Cluster, c.choice)
	}
	if c.own.Path == records.ChooseDirect && len(preflight.NodeConflicts(c.own, c.issuer)) > 0 {
		return &preflight.NoPathError{Err: err, Advice: preflight.PathAdvice(c.own, c.issuer, c.choice)}
	}
	return err
}

func (c *connect) startTrial(ctx context.Context, path records.PathChoice) *trial {
	t := &trial{
		issuerConn: c.issuerConn, own: c.ownSideOn(path), issuer: c.issuer, path: path, done: make(chan struct{}),
	}
	c.trials.Go(func() {
		defer close(t.done)
		t.checks, t.err = t.tryPath(ctx)
	})
	return t
}

func (c *connect) reportTrials(trials ...*trial) {
	for _, t := range trials {
		for _, check := range t.checks {
			c.checkReporter(StagePreflight)(check)
		}
	}
}

// tryPath probes t.own.path from both clusters at once. A transit path needs one
// direction to work, and the others both.
func (t *trial) tryPath(ctx context.Context) (checks []peercheck.Check, err error) {
	byTransit := t.own.Path.ByTransit()
	if byTransit && (t.token.Hub != "" || slices.Contains(t.token.Transit, t.endpoint)) {
		return nil, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	probes := []func(context.Context, func(peercheck.Check)) error{t.probeIssuer, t.probeBack}
	switch {
	case !byTransit:
		probes = append(probes, t.probeAPI)
	case len(t.issuer.Exposure.Transit) == 0:
		probes = probes[1:]
	case len(t.own.Exposure.Transit) == 0:
		probes = probes[:1]
	}
	type result struct {
		checks []peercheck.Check
		err    error
	}
	results := make(chan result, len(probes))
	for _, try := range probes {
		go func() {
			var r result
			r.err = try(ctx, func(check peercheck.Check) { r.checks = append(r.checks, check) })
			results <- r
		}()
	}
	decided := false
	for range probes {
		r := <-results
		if decided {
			continue
		}
		checks = append(checks, r.checks...)
		err = r.err
		decided = (err == nil) == byTransit
		if decided {
			cancel()
		}
	}
	return checks, err
}

// probeIssuer tries the issuer's etcd, or its transit port.
func (t *trial) probeIssuer(ctx context.Context, report func(peercheck.Check)) error {
	if !t.own.Path.ByTransit() {
		return t.network.ProberOf(t.token.Cluster).ProbeStore(ctx, t.issuer.On(t.own.Path.Path()), report)
	}
	open := func(ctx context.Context, at string, report func(peercheck.Check)) (net.Conn, error) {
		return t.apiProbe(t.own, at, report).OpenAsGuest(ctx, tokens.GuestKey(t.token.Secret))
	}
	return peernet.ProbeAny(ctx, t.issuer.Exposure.Transit, report, open)
}

// probeAPI tries the issuer's peering API, unless dial has.
func (t *trial) probeAPI(ctx context.Context, report func(peercheck.Check)) error {
	endpoints := t.issuer.On(t.own.Path.Path()).Endpoints
	if slices.Contains(endpoints, t.endpoint) || len(preflight.CandidatePaths(t.own, t.issuer, records.ChooseAuto)) == 1 {
		return nil
	}
	err := peernet.ProbeAny(ctx, endpoints, report,
		func(ctx context.Context, at string, report func(peercheck.Check)) (net.Conn, error) {
			return t.apiProbe(t.own, at, report).Open(ctx)
		})
	if err != nil {
		return fmt.Errorf("%s's peering API cannot be reached: %w", t.token.Cluster, err)
	}
	return nil
}

// probeBack asks the issuer to probe this cluster's etcd or transit port.
func (t *trial) probeBack(ctx context.Context, report func(peercheck.Check)) error {
	resp, err := t.look(ctx, t.own, true)
	if err != nil {
		return err
	}
	return t.reportProbes(resp, report)
}

// reportProbes reports the issuer's probes, and returns an error if none
// succeeded.
func (t *trial) reportProbes(resp *rpc.LookResponse, report func(peercheck.Check)) error {
	service := "etcd"
	final := peercheck.CheckTLS
	targets := t.own.On(t.own.Path.Path()).Store
	if t.own.Path.ByTransit() {
		service = "transit port"
		final = peercheck.CheckTCP
		targets = t.own.Exposure.Transit
	}
	var failed *peernet.CheckError
	reached := false
	for _, m := range resp.GetProbes()[:min(len(resp.GetProbes()), 3*hostport.Max)] {
		check := rpc.ParseCheck(m, t.token.Cluster, t.network.Self.Cluster)
		report(check)
		if check.Outcome == peercheck.Failed && failed == nil {
			failed = &peernet.CheckError{Check: check, Err: nil}
		}
		reached = reached || (check.Name == final && check.Outcome == peercheck.OK)
	}
	switch {
	case reached:
		return nil
	case failed == nil:
		return fmt.Errorf("cluster %s did not report whether it can reach this cluster's %s at %s",
			t.token.Cluster, service, strings.Join(targets, ", "))
	}
	return fmt.Errorf("cluster %s cannot reach this cluster's %s: %w", t.token.Cluster, service, failed)
}

// planPath reports the chosen path, and why better ones were rejected.
func (c *connect) planPath() {
	for _, why := range c.rejected {
		c.info(StagePlan, "rejected path %s", nodelink.Sanitize(why.Error()))
	}
	ours := c.own.Info.Name
	theirs := c.issuer.Info.Name
	switch a, b := c.own.Exposure, c.issuer.Exposure; {
	case c.own.Hub != "":
		c.planHub()
	case c.own.Path == records.ChooseDirect:
		c.info(StagePlan, "path: direct, between the node IPs")
	case c.own.Path == records.ChoosePublic:
		c.notice(StagePlan, "path: public, between the nodes' public addresses, with encryption")
		for _, s := range []preflight.Side{c.own, c.issuer} {
			if preflight.PartlyPublic(s.Exposure) {
				c.notice(StagePlan, "%d of %s's nodes have no public address, and must be reachable at their node IPs",
					s.Exposure.PrivateNodes, s.Info.Name)
			}
		}
	default:
		var dials []string
		if len(b.Transit) > 0 {
			dials = append(dials, fmt.Sprintf("%s dials %s at %s", ours, theirs, strings.Join(b.Transit, ", ")))
		}
		if len(a.Transit) > 0 {
			dials = append(dials, fmt.Sprintf("%s dials %s at %s", theirs, ours, strings.Join(a.Transit, ", ")))
		}
		c.notice(StagePlan, "path: transit, with encryption: %s", strings.Join(dials, ", and "))
	}
}

// nextPath returns the next path that has passed preflight. There is none after
// transit, whose link would be gone before the response to Reroute has crossed it.
func (c *connect) nextPath() (records.PathChoice, bool) {
	for ; len(c.fallbacks) > 0 && !c.own.Path.ByTransit(); c.fallbacks = c.fallbacks[1:] {
		t := c.fallbacks[0]
		<-t.done
		if t.err == nil && t.path != c.own.Path {
			return t.path, true
		}
	}
	return "", false
}

// verifyAnyPath is verify, and moves on to the next path if that fails.
func (c *connect) verifyAnyPath(ctx context.Context) error {
	for {
		err := c.verify(ctx)
		if err == nil || wait.Expired(ctx) {
			return err
		}
		next, ok := c.nextPath()
		if !ok {
			return err
		}
		c.notice(StageVerify, "the %s path does not carry all traffic: trying the %s path", c.own.Path, next)
		if failed := c.reroute(ctx, next); failed != nil {
			return fmt.Errorf("%w; switching to the %s path failed too: %w", err, next, failed)
		}
	}
}

// reroute changes the path in both records.
func (c *connect) reroute(ctx context.Context, path records.PathChoice) error {
	ctx, cancel := c.withTimeout(ctx, joinTimeout, rtt.Request)
	defer cancel()
	c.own.Path = path
	err := c.connector.client.Call(ctx, c.peer, func(l *rpc.Link) error {
		_, err := rpc.NewPathsClient(l.GRPC).Reroute(ctx, &rpc.RerouteRequest{
			Joiner: c.own.Message(), LinkKey: c.linkKeyMessage(),
		})
		return err
	})
	if err != nil {
		return err
	}
	p, found, err := c.connector.records.Get(ctx, c.peer.Name())
	if err == nil && (!found || p.Connection() != c.peer.Connection()) {
		err = fmt.Errorf("peer %s was disconnected by another command", c.peer.Name())
	}
	if err == nil {
		err = c.local.writePath(ctx, &p, path, c.issuer, c.linkKey)
	}
	if err == nil {
		c.peer = p.Peer
	}
	return err
}

func (c *connect) linkKeyMessage() *rpc.TransitKey {
	if !c.own.Path.ByTransit() {
		return nil
	}
	return transitKeyOf(c.linkKey)
}

// linkTimeout bounds the start of the transit processes and their first link.
const (
	linkTimeout = 15 * time.Second
	linkTrips   = 6
)

// callPeer calls the cluster being joined. It retries while a transit link
// comes up, because nodes start using the link at different times.
func (c *connect) callPeer(ctx context.Context, send func(*rpc.Link) error) error {
	timeout := c.network.Timeout(c.peer.Name(), linkTimeout, linkTrips)
	for began := time.Now(); ; {
		reached := !c.peer.ByTransit()
		err := c.connector.client.Call(ctx, c.peer, func(l *rpc.Link) error {
			reached = true
			return send(l)
		})
		if reached || time.Since(began) > timeout || !wait.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// describePath describes the path to a peer for the last line of a connect.
func describePath(ctx context.Context, node nodeAccess, p records.Peer) string {
	if !p.ByTransit() {
		return string(p.Choice())
	}
	if p.Hub() != "" {
		return "transit through the hub " + p.Hub()
	}
	// Without a report, the transport is left out.
	switch r, _ := node.report(ctx, p.Name()); r.Transport {
	case records.TransportUDP:
		return "transit over UDP"
	case records.TransportTCP:
		return "transit over TLS"
	}
	return "transit"
}
