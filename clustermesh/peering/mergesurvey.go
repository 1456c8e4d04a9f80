package peering

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/version"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

// A survey finds the clusters that share gossip keys: a cluster's peers, their
// peers, and so on, also across isolated connections. Each cluster passes the
// request on to the peers that no other cluster covers, and stays locked until the
// call ends. A merge that is interrupted therefore leaves no lock behind.

const (
	// surveyTimeout limits a survey, and maxSurveyHold the locks that it takes.
	surveyTimeout = time.Minute
	maxSurveyHold = 5 * time.Minute
	// maxMembers limits the clusters that one peer may report.
	maxMembers = 4 * records.MaxPeers
)

// surveyHold keeps the locks of surveys.
type surveyHold struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	tasks  sync.WaitGroup
}

func newSurveyHold(ctx context.Context) *surveyHold {
	h := &surveyHold{}
	h.ctx, h.cancel = context.WithCancelCause(ctx)
	return h
}

// release is idempotent. Other clusters unlock shortly after it returns.
func (h *surveyHold) release() {
	h.cancel(nil)
	h.tasks.Wait()
}

// within runs surveys, and releases the hold if they fail or take too long.
func (h *surveyHold) within(run func() error) error {
	late := fmt.Errorf("not all clusters responded within %s", surveyTimeout)
	timeout := time.AfterFunc(surveyTimeout, func() { h.cancel(late) })
	err := run()
	if !timeout.Stop() {
		err = late
	}
	if err != nil {
		h.release()
	}
	return err
}

// busyError means that a survey may succeed if it is repeated shortly.
type busyError struct{ error }

func isBusy(err error) bool {
	return errors.As(err, new(busyError)) || rpc.CodeOf(err) == codes.Aborted
}

// surveyMesh surveys this cluster's mesh.
func (m *merger) surveyMesh(h *surveyHold, req *rpc.SurveyRequest) (mergeplan.Mesh, error) {
	return mergeplan.Collect(func(found func(*rpc.Member) error) error { return m.survey(h, req, found) })
}

// survey reports this cluster, and then concurrently those behind it.
func (m *merger) survey(h *surveyHold, req *rpc.SurveyRequest, found func(*rpc.Member) error) error {
	first, err := m.lock(h, req.GetMergeId())
	if err != nil {
		return err
	}
	// A connect that writes its record after this list sees the lock.
	peers, err := m.records.List(h.ctx)
	if err != nil {
		return err
	}
	peers = slices.DeleteFunc(peers, func(p records.Peer) bool { return records.Replaceable(p, m.Now()) })
	for _, p := range peers {
		if p.State == records.Joining && req.GetMergeId() != "" {
			return busyError{fmt.Errorf("cluster %s is being connected with %s", m.Self.Cluster, p.Name())}
		}
	}
	self, err := m.describeMember(h.ctx, req)
	if err == nil {
		err = found(self)
	}
	origin := len(req.GetCovered()) == 0
	if err != nil || (!first && !origin) {
		return err
	}
	peers = slices.DeleteFunc(peers, func(p records.Peer) bool {
		return p.State == records.Joining || slices.Contains(req.GetCovered(), p.Name())
	})
	covered := append(slices.Clone(req.GetCovered()), m.Self.Cluster)
	for _, p := range peers {
		covered = append(covered, p.Name())
	}
	covered = slices.Compact(slices.Sorted(slices.Values(covered)))
	results := make(chan error, len(peers))
	for _, p := range peers {
		// Only the clusters that the origin would introduce are going to be connected.
		next := &rpc.SurveyRequest{MergeId: req.GetMergeId(), Covered: covered, Isolated: true}
		if origin && !req.GetIsolated() && p.Introduces() {
			next.Isolated, next.Newcomers = false, req.GetNewcomers()
		}
		h.tasks.Go(func() { m.surveyPeer(h.ctx, p, next, found, results) })
	}
	for range peers {
		if failed := <-results; failed != nil && err == nil {
			err = busyError{failed}
			h.cancel(err) // another merge may be waiting for the locks
		}
	}
	return err
}

func (m *merger) describeMember(ctx context.Context, req *rpc.SurveyRequest) (*rpc.Member, error) {
	local, err := m.node.describe(ctx)
	if err != nil {
		return nil, err
	}
	own, err := local.side(ctx)
	if err != nil {
		return nil, err
	}
	ring, err := m.currentRing(ctx, local)
	if err != nil {
		return nil, err
	}
	self := &rpc.Member{Name: own.Info.Name, Authority: own.Authority[:], Ring: gossipkeys.Hash(ring), RingAt: ring.At}
	if _, err := m.Store.Get(ctx, rotationKey); err == nil {
		self.Conflicts = append(self.Conflicts, fmt.Sprintf(
			"cluster %s has not finished replacing the gossip keys that a revoked node knows: "+
				"see clustermesh status there", own.Info.Name))
	}
	if req.GetIsolated() {
		return self, nil
	}
	self.Side = own.Message()
	if err := local.checkNodeVersions(ctx); errors.Is(err, version.ErrUnsupported) {
		self.Conflicts = append(self.Conflicts, err.Error())
	} else if err != nil {
		return nil, err
	}
	var newcomers []identity.ClusterInfo
	for _, c := range req.GetNewcomers() {
		info, err := preflight.ParseCluster(c)
		if err != nil {
			return nil, err
		}
		newcomers = append(newcomers, info)
	}
	conflict, err := local.tryAliasesOfAll(ctx, newcomers)
	if conflict != "" {
		self.Conflicts = append(self.Conflicts, conflict)
	}
	return self, err
}

// tryAliasesOfAll returns why some clusters cannot all get aliases, or "". It writes
// nothing.
func (l *localCluster) tryAliasesOfAll(ctx context.Context, all []identity.ClusterInfo) (conflict string, err error) {
	if len(all) == 0 {
		return "", nil
	}
	var next preflight.Side
	for _, c := range all {
		next.Peers = append(next.Peers, preflight.KnownPeer{Info: c})
	}
	plan, err := l.addressPlanFor(ctx, next)
	if errors.As(err, new(aliasError)) {
		return err.Error(), nil
	}
	if err != nil {
		return "", err
	}
	for _, c := range all {
		known := slices.ContainsFunc(plan.Others, func(p records.Peer) bool { return p.Name() == c.Name })
		if known || c.Name == plan.Self.Name {
			continue
		}
		a, err := plan.Assign(records.Peer{RealIPs: addressplan.WantsRealIPs}, c)
		if err != nil {
			return err.Error(), nil
		}
		plan.Others = append(plan.Others, records.Peer{Cluster: c, Aliases: a.Aliases, RealIPs: a.Real})
	}
	return "", nil
}

// surveyPeer sends one result, and then keeps the peer's locks until ctx is done. A
// peer that does not respond is a finding, and not a failure.
func (m *merger) surveyPeer(
	ctx context.Context, p records.Peer, req *rpc.SurveyRequest, found func(*rpc.Member) error, result chan<- error,
) {
	call, cancel := context.WithCancel(ctx)
	defer cancel()
	dial, stop := m.client.Network.WithTimeout(call, p.Name(), requestTimeout, rtt.Request)
	defer stop()
	timeout := m.client.Network.Timeout(p.Name(), joinTimeout, rtt.Request)
	silent := time.AfterFunc(timeout, cancel)
	defer silent.Stop()
	responded := false
	err := m.client.Call(dial, p, func(l *rpc.Link) error {
		err := requestSurvey(call, l, req, func(c *rpc.Member) error {
			responded = true
			silent.Stop()
			return found(c)
		})
		if err == nil {
			result <- nil
			<-call.Done()
		}
		return err
	})
	authority := p.PinnedCA()
	switch {
	case err == nil:
	case errors.Is(err, records.ErrLeft):
		result <- nil
	case responded || isBusy(err) || wait.Expired(ctx):
		result <- err
	case rpc.CodeOf(err) == codes.Unimplemented:
		result <- found(&rpc.Member{Name: p.Name(), Authority: authority[:], Outdated: true})
	default:
		if call.Err() != nil {
			err = fmt.Errorf("no response within %s", timeout.Round(time.Second))
		}
		result <- found(&rpc.Member{Name: p.Name(), Authority: authority[:], Unreachable: nodelink.Sanitize(err.Error())})
	}
}

// requestSurvey returns once the survey is complete. Its locks last until ctx is done.
func requestSurvey(ctx context.Context, l *rpc.Link, req *rpc.SurveyRequest, found func(*rpc.Member) error) error {
	events, err := rpc.NewMergesClient(l.GRPC).Survey(ctx, req)
	for n := 0; err == nil; n++ {
		var e *rpc.SurveyEvent
		e, err = events.Recv()
		switch {
		case err != nil:
		case n == 0 && e.GetMember().GetName() != l.Cluster, n > maxMembers:
			err = errors.New("its survey is invalid")
		case e.GetMember() == nil:
			return nil
		default:
			err = found(e.GetMember())
		}
	}
	return rpc.FromPeer(l.Cluster, err)
}

// mergesServer serves the service Merges. Its other method is in mergekeys.go.
type mergesServer struct {
	rpc.UnimplementedMergesServer
	v *server
}

// Survey takes part in a joiner's or a peer's survey.
func (s mergesServer) Survey(req *rpc.SurveyRequest, stream grpc.ServerStreamingServer[rpc.SurveyEvent]) error {
	ctx, cancel := context.WithTimeout(stream.Context(), maxSurveyHold)
	defer cancel()
	isolated, scoped, err := s.authorizeSurvey(ctx, req)
	if err != nil {
		return err
	}
	if len(req.GetMergeId()) > maxMergeID || len(req.GetCovered()) > maxMembers ||
		len(req.GetNewcomers()) > records.MaxPeers+1 {
		return rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "the request is too large")
	}
	req.Isolated = req.GetIsolated() || isolated
	h := newSurveyHold(ctx)
	defer h.release()
	var sending sync.Mutex
	send := func(m *rpc.Member) error {
		if scoped && m != nil && m.GetName() != s.v.Self.Cluster {
			m = anonymous(m)
		}
		sending.Lock()
		defer sending.Unlock()
		return stream.Send(&rpc.SurveyEvent{Member: m})
	}
	switch err := s.v.merger.survey(h, req, send); {
	case isBusy(err):
		return rpc.Reject(codes.Aborted, rpc.Refusal_UNKNOWN, "%s", shownTo(scoped, err.Error()))
	case err != nil:
		return s.v.localFailure(err)
	}
	if err := send(nil); err != nil {
		return err
	}
	<-h.ctx.Done()
	return nil
}

// authorizeSurvey reports whether the caller's token or connection is isolated, and
// whether it has a scope.
func (s mergesServer) authorizeSurvey(ctx context.Context, req *rpc.SurveyRequest) (isolated, scoped bool, err error) {
	if req.GetToken() != nil {
		t, _, _, _, err := s.v.authenticateJoiner(ctx, req.GetToken(), req.GetJoiner())
		return t.Isolated, t.Scope.Limited(), err
	}
	p, err := s.v.privilegedCaller(ctx)
	return !p.Introduces(), p.Scope.Limited(), err
}

// anonymous returns what a scoped caller may learn of another cluster. The caller
// needs it to choose the mesh that changes its keys.
func anonymous(m *rpc.Member) *rpc.Member {
	hidden := &rpc.Member{
		Name: "hidden-" + newMergeID()[:8], Authority: make([]byte, len(pki.Fingerprint{})), RingAt: m.GetRingAt(),
	}
	if m.GetUnreachable() != "" {
		hidden.Unreachable = "a scope hides its name"
	}
	if len(m.GetConflicts()) > 0 {
		hidden.Conflicts = []string{"a cluster that a scope hides has not finished replacing its gossip keys"}
	}
	return hidden
}

// shownTo returns an error's text for a caller, without other clusters' names if it
// has a scope.
func shownTo(scoped bool, text string) string {
	if scoped && text != "" {
		return "a cluster of its mesh is busy or does not respond: try again, or see clustermesh status there"
	}
	return nodelink.Sanitize(text)
}

// lock takes the merge lock, unless id is empty. first is false if the same merge
// already has it.
func (m *merger) lock(h *surveyHold, id string) (first bool, err error) {
	if id == "" {
		return true, nil
	}
	held, err := m.Store.Hold(h.ctx, mergeLockKey, []byte(id), replicaTTL)
	if errors.Is(err, kvstore.ErrConflict) {
		if entry, err := m.Store.Get(h.ctx, mergeLockKey); err == nil && string(entry.Value) == id {
			return false, nil
		}
		return false, busyError{errMerging(m.Self.Cluster)}
	}
	if err != nil {
		return false, fmt.Errorf("lock the cluster for a merge: %w", err)
	}
	h.tasks.Go(func() {
		select {
		case <-held.Lost:
			h.cancel(errors.New("the merge lock was lost"))
		case <-h.ctx.Done():
		}
		release(h.ctx, held)
	})
	return true, nil
}
