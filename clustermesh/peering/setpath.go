package peering

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/internal/validate"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
)

// The initiator's part of a path change.

// PathOptions holds the options for [Service.SetPath].
type PathOptions struct {
	// Path is the new path. ChooseAuto takes the first that works, as a connect does.
	Path records.PathChoice
	// AllowNodeAddressChange permits a move to or from the direct path, which ends
	// the connections that use a node's own address.
	AllowNodeAddressChange bool

	// declaration is the source of the options, if it is not a command.
	declaration *declaration.Declaration
}

// SetPath changes the path to a connected peer in both clusters, and reports
// progress. It returns nil only after verifying the new path in both directions.
// Otherwise both clusters return to the old path, even if this process dies.
func (s *Service) SetPath(ctx context.Context, name string, o PathOptions, report func(Event)) error {
	if err := errors.Join(validate.Name("cluster", name), o.Path.Check()); err != nil {
		return err
	}
	if _, err := s.role.Authority(ctx); err != nil {
		return err
	}
	if _, err := s.Store.Get(ctx, declaredPrefix+name); err == nil && o.declaration == nil {
		return fmt.Errorf("peer %s is managed by a Peering resource: set spec.path with kubectl edit peering %[1]s",
			name)
	}
	var reporting sync.Mutex
	c := &pathSwitch{pathChanger: s.paths, options: o, began: time.Now()}
	c.report = func(e Event) { // checks from both sides finish concurrently
		reporting.Lock()
		defer reporting.Unlock()
		e.Peer = name
		e.At = time.Since(c.began)
		report(e)
	}
	if err := c.plan(ctx, name); err != nil {
		return fmt.Errorf("the path to %s was not changed: %w", name, err)
	}
	return c.run(ctx)
}

// pathChanger changes the paths in peer records, together with the peers.
type pathChanger struct {
	*Config
	node    nodeAccess
	nodes   *nodepoll.Poller
	records *peerstore.Store
	client  *peerclient.Client
	// declared returns the path that a peer's Declaration asks for. It may be nil.
	declared func(ctx context.Context, peer string) records.PathChoice
}

// pathSwitch is the state of one SetPath.
type pathSwitch struct {
	*pathChanger
	options PathOptions
	report  func(Event)
	began   time.Time

	// peer is the record before the change.
	peer       records.Peer
	own, other preflight.Side
	rtt        time.Duration
}

func (c *pathSwitch) info(stage Stage, format string, args ...any) {
	c.report(Event{Stage: stage, Text: fmt.Sprintf(format, args...)})
}

// plan reads both clusters' descriptions.
func (c *pathSwitch) plan(ctx context.Context, name string) (err error) {
	if c.peer, err = c.settledRecord(ctx, name); err != nil {
		return err
	}
	if c.own, err = c.ownSide(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	var resp *rpc.PathPlanResponse
	err = c.client.Request(ctx, c.peer, func(l *rpc.Link) (err error) {
		resp, err = rpc.NewPathChangesClient(l.GRPC).Plan(ctx, &rpc.PathPlanRequest{})
		return err
	})
	switch {
	case err != nil && rpc.CodeOf(err) == codes.OK:
		return fmt.Errorf("its peering API must be reachable on the current path: %w", err)
	case err != nil:
		return err
	}
	if c.other, err = parsePeerSide(resp.GetSide(), c.peer); err != nil {
		return fmt.Errorf("cluster %s sent invalid cluster information: %w", name, err)
	}
	return c.applyDeclarations(records.PathChoice(resp.GetDeclared()))
}

// settledRecord returns the record of a peer whose path may change now.
func (c *pathChanger) settledRecord(ctx context.Context, name string) (records.Peer, error) {
	p, found, err := c.records.Get(ctx, name)
	if err == nil && p.Change.Expired(c.Now()) {
		if err := c.settle(ctx, p.Peer); err != nil {
			return records.Peer{}, fmt.Errorf("an earlier change was interrupted, and cannot be settled yet: %w", err)
		}
		p, found, err = c.records.Get(ctx, name)
	}
	switch {
	case err != nil:
		return records.Peer{}, err
	case !found:
		return records.Peer{}, errors.New("it is not a peer: see clustermesh peers")
	}
	return p.Peer, checkChangeable(p.Peer, c.Now())
}

// checkChangeable returns why a record cannot get a change now, or nil.
func checkChangeable(p records.Peer, now time.Time) error {
	switch {
	case p.State != records.Connected:
		return fmt.Errorf("the state of peer %s is %s, not connected", p.Name(), p.State)
	case p.Hub() != "":
		return errHubPath
	case p.Change != nil:
		return fmt.Errorf("another change of the path to %s is in progress: try again within %s",
			p.Name(), max(p.Change.Expires.Sub(now), 0).Round(time.Second)+5*time.Second)
	case !p.Exposed.IsZero():
		return fmt.Errorf("the credentials for %s are being replaced after a node was revoked: "+
			"try again once clustermesh status no longer reports that", p.Name())
	}
	return nil
}

// ownSide describes this cluster, unless one of its nodes runs an unsupported version.
func (c *pathChanger) ownSide(ctx context.Context) (preflight.Side, error) {
	local, err := c.node.describe(ctx)
	if err != nil {
		return preflight.Side{}, err
	}
	if err := local.checkNodeVersions(ctx); err != nil {
		return preflight.Side{}, err
	}
	return local.side(ctx)
}

// parsePeerSide is preflight.ParseSide for the description of a connected peer.
func parsePeerSide(m *rpc.Side, p records.Peer) (preflight.Side, error) {
	s, err := preflight.ParseSide(m)
	if err == nil && (s.Info.Name != p.Name() || s.Info.ID != p.RealID()) {
		err = errors.New("it describes another cluster")
	}
	return s, err
}

// applyDeclarations combines the options with the path that the peer declares.
func (c *pathSwitch) applyDeclarations(theirs records.PathChoice) error {
	o := &c.options
	path, ok := o.Path.Narrowed(theirs)
	if !ok || path.Check() != nil || (o.declaration == nil && !theirs.Allows(o.Path)) {
		return fmt.Errorf("the Peering %s in cluster %s has spec.path %.40s: change or remove it",
			c.Self.Cluster, c.peer.Name(), nodelink.Sanitize(string(theirs)))
	}
	o.Path = path
	if o.declaration != nil {
		c.other.Exposure.Transit = hostport.Merged(o.declaration.TransitAddresses(), c.other.Exposure.Transit)
	}
	return nil
}

// run moves to the first candidate that works.
func (c *pathSwitch) run(ctx context.Context) error {
	from := c.peer.Choice()
	var failures []error
	for _, to := range preflight.CandidatePaths(c.own, c.other, c.options.Path) {
		if to == from {
			c.done(ctx, c.peer, "the path to %s is already %s")
			return nil
		}
		err := c.obstacle(from, to)
		if err == nil {
			err = c.move(ctx, to)
		}
		if err == nil || errors.As(err, new(*unsettledError)) {
			return err
		}
		failures = append(failures, fmt.Errorf("%s: %w", to, err))
		if wait.Expired(ctx) {
			break
		}
		if c.options.Path.IsAuto() {
			text := nodelink.Sanitize(fmt.Sprintf("rejected path %s: %s", to, err))
			c.report(Event{Stage: StagePlan, Text: text, Notice: true})
		}
	}
	return fmt.Errorf("the path to %s remains %s in both clusters: cannot use %w",
		c.peer.Name(), from, nodelink.JoinErrors(failures))
}

func (c *pathSwitch) obstacle(from, to records.PathChoice) error {
	if all := preflight.ChangeObstacles(c.own, c.other, from, to); len(all) > 0 {
		return errors.New(strings.Join(all, "; "))
	}
	if !movesNodes(c.own.Info, c.other.Info, from, to) || c.options.AllowNodeAddressChange {
		return nil
	}
	how := "pass --allow-node-address-change"
	if c.options.declaration != nil {
		how = "set spec.allowNodeAddressChange"
	}
	return fmt.Errorf("%s; connections between pods are not affected; to accept that, %s", nodesMove, how)
}

func (c *pathSwitch) done(ctx context.Context, p records.Peer, format string) {
	path := string(p.Choice())
	if p.Choice() == records.ChooseTransit {
		path = describePath(ctx, c.node, p)
	}
	c.report(Event{Stage: StageDone, Path: p.Choice(), Text: fmt.Sprintf(format, p.Name(), path)})
}

// trialError is the failure of a change that has already moved traffic.
type trialError struct{ error }

func (e *trialError) Unwrap() error { return e.error }

// unsettledError means that the commit was interrupted. The clusters settle the
// change in the background.
type unsettledError struct {
	peer string
	err  error
}

func (e *unsettledError) Error() string {
	return fmt.Sprintf("the new path to %s works, but committing it was interrupted: %s; both clusters will agree "+
		"on one of the two paths by themselves: check clustermesh peers %[1]s", e.peer, e.err)
}

// move changes the path, or rolls back.
func (c *pathSwitch) move(ctx context.Context, to records.PathChoice) error {
	from := c.peer.Choice()
	c.info(StagePlan, "changing the path to %s from %s to %s", c.peer.Name(), from, to)
	if movesNodes(c.own.Info, c.other.Info, from, to) {
		c.report(Event{Stage: StagePlan, Text: nodesMove, Notice: true})
	}
	id := rand.Text()
	p, err := c.prepare(ctx, id, to)
	if err == nil {
		err = c.tryAndCommit(ctx, p)
	}
	switch {
	case err == nil:
		c.Log.Info("changed the path to a peer", "peer", p.Name(), "from", from, "to", to)
		c.done(ctx, p.Target(), "changed the path to %s in both clusters: %s")
	case !errors.As(err, new(*unsettledError)):
		c.rollBack(ctx, p, id)
	}
	return err
}

// prepare adds the change to both records, and checks the new path as far as that is
// possible without moving traffic. It returns the record even if it fails.
func (c *pathSwitch) prepare(ctx context.Context, id string, to records.PathChoice) (records.Peer, error) {
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	c.info(StagePreflight, "checking the %s path while traffic stays on the old one", to)
	from := c.peer.Choice()
	key := records.NewLinkKey(nil)
	change := records.PathChange{ID: id, Initiator: true, Expires: c.Now().Add(prepareLease).UTC()}
	p, err := c.records.Modify(ctx, c.peer, func(p records.Peer) (records.Peer, error) {
		if p.Choice() != from {
			return p, errors.New("another command has just changed the path: try again")
		}
		return p.WithChange(change, c.other.Route(to, key)), checkChangeable(p, c.Now())
	})
	if err != nil {
		return c.peer, err
	}
	req := &rpc.PathStepRequest{
		Step: rpc.PathStepRequest_PREPARE, Id: id, Side: c.own.PathMessage(to),
		From: string(from), LinkKey: transitKeyOf(key),
	}
	return p, c.onLink(ctx, c.peer, func(l *rpc.Link) error {
		return c.stepAndVerify(ctx, l, req, StagePreflight, func() (records.Peer, error) { return p, nil })
	})
}

// onLink is [peerclient.Client.Call], but leaves the errors of use as they are.
func (c *pathSwitch) onLink(ctx context.Context, p records.Peer, use func(*rpc.Link) error) (err error) {
	failed := c.client.Call(ctx, p, func(l *rpc.Link) error {
		err = use(l)
		return nil
	})
	return cmp.Or(failed, err)
}

// stepAndVerify has the peer take a step, then takes it here with begin, and runs both
// clusters' checks. The first failure ends both.
func (c *pathSwitch) stepAndVerify(
	ctx context.Context, l *rpc.Link, req *rpc.PathStepRequest, stage Stage, begin func() (records.Peer, error),
) error {
	checks, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	report := func(check peercheck.Check) {
		if !errors.Is(checks.Err(), context.Canceled) && check.Outcome != peercheck.Skipped {
			c.report(Event{Stage: stage, Check: &check})
		}
	}
	var here sync.WaitGroup
	var local error
	_, remote := c.step(checks, l, req, report, func() {
		here.Go(func() {
			p, err := begin()
			if err == nil {
				err = c.verify(checks, p, c.rtt, report)
			}
			local = err
			if err != nil {
				cancel(err)
			}
		})
	})
	if remote != nil {
		cancel(remote)
	}
	here.Wait()
	if local != nil && wait.Expired(ctx) {
		return local // it names the check that was running
	}
	return context.Cause(checks)
}

// verify runs the checks of a change's phase on a node.
func (c *pathChanger) verify(
	ctx context.Context, p records.Peer, measured time.Duration, report func(peercheck.Check),
) error {
	timeout := prepareTimeout
	if !p.Change.Preparing() {
		timeout = trialTimeout(measured)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if p.Change.Preparing() {
		if err := c.checkNodesFollow(ctx, p); err != nil {
			return err
		}
	}
	return c.Verify(ctx, p, true, report)
}

// checkNodesFollow rejects a change that would leave a live node on the old path.
func (c *pathChanger) checkNodesFollow(ctx context.Context, p records.Peer) error {
	f, err := c.nodes.Await(ctx, p.Name(), p.Applied(), nodepoll.FollowTimeout)
	if err != nil || f.Err() == nil {
		return err
	}
	for node := range f.Lagging {
		// The peer gets this error, and must not learn a scope.
		if why := f.Lagging[node]; why != nodepoll.AgentSilent && why != nodepoll.Unregistered {
			f.Lagging[node] = "its agent is behind"
		}
	}
	return fmt.Errorf("in cluster %s, %w; their pods would lose %s: check clustermesh status on them",
		c.Self.Cluster, f.Err(), p.Name())
}

// tryAndCommit takes the remaining steps on one connection over the new path, so that
// no handshake prolongs the trial.
func (c *pathSwitch) tryAndCommit(ctx context.Context, p records.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	for began := time.Now(); ; {
		reached := false
		err := c.onLink(ctx, p.Target(), func(l *rpc.Link) error {
			reached = true
			if err := c.try(ctx, l, p); err != nil {
				return err
			}
			return c.commit(ctx, l, p)
		})
		// Nodes start using a new transit link at different times.
		if reached || !p.Change.Other.Path.Indirect() || time.Since(began) > linkTimeout ||
			!wait.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}

// try moves the traffic of both clusters to the new path, and checks it.
func (c *pathSwitch) try(ctx context.Context, l *rpc.Link, p records.Peer) error {
	id := p.Change.ID
	began := time.Now()
	if _, err := c.step(ctx, l, &rpc.PathStepRequest{Id: id}, nil, nil); err != nil {
		return err
	}
	c.rtt = time.Since(began)
	c.info(StageVerify, "moving traffic to the new path")
	trial, cancel := context.WithTimeout(ctx, trialLease(c.rtt))
	defer cancel()
	req := &rpc.PathStepRequest{Step: rpc.PathStepRequest_TRY, Id: id, Rtt: c.rtt.Milliseconds()}
	err := c.stepAndVerify(trial, l, req, StageVerify, func() (records.Peer, error) {
		return c.advance(trial, p, records.PhasePrepared, records.PhaseTrial, c.Now().Add(trialLease(c.rtt)))
	})
	if err == nil {
		return nil
	}
	// The fastest way to end the peer's trial. The response may need a link that the
	// request removes, so rollBack repeats it.
	abort, cancel := context.WithTimeout(context.WithoutCancel(ctx), 200*time.Millisecond)
	defer cancel()
	_, _ = c.step(abort, l, &rpc.PathStepRequest{Step: rpc.PathStepRequest_ABORT, Id: id}, nil, nil)
	return &trialError{err}
}

// commit commits the change here first, and then at the peer.
func (c *pathSwitch) commit(ctx context.Context, l *rpc.Link, p records.Peer) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*stepTimeout)
	defer cancel()
	committed, err := c.modifyChange(ctx, p, p.Change.ID, records.Peer.Target)
	if errors.Is(err, peerstore.ErrChangeEnded) {
		return &trialError{err}
	}
	if err != nil { // the write may have been applied, so the peer must not abort
		return &unsettledError{p.Name(), err}
	}
	first, cancel := context.WithTimeout(ctx, stepTimeout/2)
	defer cancel()
	req := &rpc.PathStepRequest{Step: rpc.PathStepRequest_COMMIT, Id: p.Change.ID}
	state, err := c.step(first, l, req, nil, nil)
	if err != nil { // another of the peer's agents may respond
		state, err = c.stepOnEitherPath(ctx, committed, req)
	}
	if err != nil {
		return &unsettledError{p.Name(), err}
	}
	if err := c.follow(ctx, committed, state); err != nil { // settled in the background
		c.Log.Warn("failed to remove a finished path change from a peer's record", "peer", p.Name(), "error", err)
	}
	if records.PathChoice(state.GetPath()) != committed.Choice() {
		return &trialError{peerstore.ErrChangeEnded}
	}
	return nil
}

// rollBack ends a change that was never committed. Its failures do no harm, because
// the change expires.
func (c *pathSwitch) rollBack(ctx context.Context, p records.Peer, id string) {
	c.info(StageUndo, "returning to the %s path", c.peer.Choice())
	var both sync.WaitGroup
	ctx, cancel := c.client.Network.WithTimeout(context.WithoutCancel(ctx), p.Name(), rollbackTimeout, rtt.Request)
	defer cancel()
	if p.Changing(id) {
		both.Go(func() {
			_, _ = c.stepOnEitherPath(ctx, p, &rpc.PathStepRequest{Step: rpc.PathStepRequest_ABORT, Id: id})
		})
	}
	// The record may have the change even if the write that adds it has failed.
	_, err := c.modifyChange(ctx, p, id, func(p records.Peer) records.Peer { return p.Finished(false) })
	if err != nil && !errors.Is(err, peerstore.ErrChangeEnded) {
		c.info(StageUndo, "the agents will end the change themselves: %s", nodelink.Sanitize(err.Error()))
	}
	both.Wait()
}
