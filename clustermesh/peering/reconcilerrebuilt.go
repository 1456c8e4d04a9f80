package peering

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/kvstore"
)

// A connected peer that stops responding may have been rebuilt with a new CA, or may
// have lost its record of this cluster. Pairing reveals both, even where the
// connection cannot: over transit, or at new addresses.
//
// A new CA replaces the pinned one only if the declaration names the pinned one,
// the newcomer has proved the secret, and the old cluster no longer responds.

const (
	// successorPrefix has a key for each connected peer in whose name a cluster with
	// another CA has called. Any replica may take the call, but only the leader acts.
	successorPrefix = kvstore.PrivatePrefix + "successor/"
	// A successor's key is refreshed at most every successorRefresh, and is ignored
	// after successorTTL.
	successorRefresh, successorTTL = 15 * time.Second, time.Minute
	// unpairedGrace lets a peer restore the records that its etcd has lost.
	unpairedGrace = 10 * time.Second
)

// successor is the value of a key under successorPrefix.
type successor struct {
	// CA is the caller's, and Replaces the one that was pinned at the time.
	CA       string    `json:"ca"`
	Replaces string    `json:"replaces"`
	At       time.Time `json:"at"`
}

func (h *Holder) readSuccessor(ctx context.Context, p records.Peer, maxAge time.Duration) (s successor, found bool) {
	entry, err := h.Store.Get(ctx, successorPrefix+p.Name())
	found = err == nil && json.Unmarshal(entry.Value, &s) == nil &&
		s.Replaces == p.PinnedCA().String() && h.Now().Sub(s.At).Abs() < maxAge
	return s, found
}

// describeRecord tells an authenticated caller how it relates to its record here.
func (h *Holder) describeRecord(ctx context.Context, req *rpc.PairRequest, resp *rpc.PairResponse) error {
	p, found, err := h.records.Get(ctx, req.GetCluster())
	if err != nil {
		return err
	}
	resp.Unpaired = !found || p.State == records.Left
	pinned := p.PinnedCA()
	if !found || p.State != records.Connected || records.Replaceable(p.Peer, h.Now()) ||
		bytes.Equal(pinned[:], req.GetAuthority()) {
		return nil
	}
	d, _ := h.Declarations.Lookup(ctx, p.Name())
	resp.PinnedAuthority, resp.MayReplace = pinned[:], d.ReplaceCA == pinned.String()
	if _, recent := h.readSuccessor(ctx, p.Peer, successorRefresh); recent {
		return nil
	}
	return h.Store.Put(ctx, successorPrefix+p.Name(), records.Encode(successor{
		CA: pki.Fingerprint(req.GetAuthority()).String(), Replaces: pinned.String(), At: h.Now().UTC(),
	}))
}

// rejectedCA describes a response from a peer that has pinned another CA for this
// cluster.
func rejectedCA(self, peer string, resp *rpc.PairResponse) *declaration.Standing {
	if resp.GetMayReplace() {
		return declaration.NewStanding(declaration.ReasonWaitingForPeer, "cluster %s accepts this cluster's new CA "+
			"once the earlier cluster %s no longer responds", peer, self)
	}
	return declaration.NewStanding(declaration.ReasonCARejected,
		"cluster %s has pinned another CA for %s: if this cluster was rebuilt, %s there",
		peer, self, records.HowToReplace(self, pki.Fingerprint(resp.GetPinnedAuthority())))
}

// diagnose handles a connected peer whose API has failed with cause.
func (r *Reconciler) diagnose(ctx context.Context, t *declarationState, p records.Peer, cause error) *declaration.Standing {
	if r.carriesTraffic(ctx, p) {
		t.unpairedSince, t.next = time.Time{}, r.h.Now().Add(checkInterval)
		return declaration.NewStanding(declaration.ReasonConnected, "connected with cluster %s since %s, path: %s; "+
			"its controller does not respond, so only this cluster's view is known",
			t.Peer, records.FormatTime(p.Since), describePath(ctx, r.h.agents, p))
	}
	pinned := p.PinnedCA()
	newCA, err := r.findSuccessor(ctx, t, p)
	allowed := t.ReplaceCA == pinned.String()
	switch {
	case newCA != "" && allowed:
		return r.replace(ctx, p, newCA)
	case newCA != "":
		return declaration.NewStanding(declaration.ReasonPeerCAChanged,
			"a cluster with the shared secret and the new CA %s claims to be %s: "+
				"if it was rebuilt, %s", newCA, t.Peer, records.HowToReplace(t.Peer, pinned))
	case !t.unpairedSince.IsZero() && r.h.Now().Sub(t.unpairedSince) > unpairedGrace:
		r.h.client.HandleRejection(ctx, p, records.ErrLeft)
		return declaration.NewStanding(declaration.ReasonConnecting,
			"cluster %s no longer has a record of this cluster: reconnecting", t.Peer)
	case !errors.Is(cause, nodelink.ErrOtherCA):
		return declaration.NewStanding(declaration.ReasonPeerUnreachable,
			"run clustermesh troubleshoot %s: %s", t.Peer, cause)
	case allowed && err != nil:
		return declaration.NewStanding(declaration.ReasonPeerCAChanged,
			"spec.replaceCA admits a new CA once cluster %s proves the secret: %s",
			t.Peer, err)
	}
	return declaration.NewStanding(declaration.ReasonPeerCAChanged,
		"cluster %s has a new CA, or the connection is intercepted: "+
			"if it was rebuilt, %s", t.Peer, records.HowToReplace(t.Peer, pinned))
}

// carriesTraffic reports whether an agent reaches the peer's pods, gossip and etcd.
// Only the pinned cluster has a certificate for the latter.
func (r *Reconciler) carriesTraffic(ctx context.Context, p records.Peer) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	own, err := r.h.agents.report(ctx, p.Name())
	return err == nil && own.RTT > 0 && len(own.Problems) == 0
}

// findSuccessor returns the CA of another cluster that has proved the secret in the
// peer's name, or else why none has. It also updates t.unpairedSince.
func (r *Reconciler) findSuccessor(ctx context.Context, t *declarationState, p records.Peer) (ca string, err error) {
	if invalid := t.Check(r.h.Self.Cluster); invalid != nil {
		return "", errors.New(invalid.Message)
	}
	if s, found := r.h.readSuccessor(ctx, p, successorTTL); found {
		return s.CA, nil
	}
	if t.Passive() || !r.h.cfg.NodeCredentials || r.h.Now().Before(t.nextProbe) {
		return "", t.probeErr
	}
	since := t.unpairedSince
	t.unpairedSince = time.Time{}
	t.probeErr = nil
	err = r.h.pairWith(ctx, t.Declaration, false, func(server pki.Fingerprint, resp *rpc.PairResponse) error {
		switch {
		case server != p.PinnedCA():
			ca = server.String()
		case resp.GetUnpaired() && since.IsZero():
			t.unpairedSince = r.h.Now()
		case resp.GetUnpaired():
			t.unpairedSince = since
		}
		return nil
	})
	if err != nil {
		s := contactFailed(r.h.Self.Cluster, t.Peer, false, err)
		t.probeErr = errors.New(s.Message)
		if s.Reason == declaration.ReasonSecretMismatch {
			t.nextProbe = r.h.Now().Add(mismatchRetry)
		}
	}
	return ca, t.probeErr
}

// replace drops the record of a rebuilt peer, which then pairs like a new one. That
// uses up the permission, which names the dropped CA.
func (r *Reconciler) replace(ctx context.Context, p records.Peer, newCA string) *declaration.Standing {
	r.h.Log.Info("replacing a rebuilt peer, as spec.replaceCA allows",
		"cluster", p.Name(), "oldCA", p.PinnedCA(), "newCA", newCA)
	err := r.h.updateMark(ctx, p.Name(), func(m *declaredMark) {
		m.Path = ""
		m.Rebuilt = true
	})
	if err == nil {
		err = r.drop(ctx, p.Name(), true)
	}
	if err != nil {
		return declaration.NewStanding(declaration.ReasonPending,
			"cannot disconnect the earlier cluster %s: %s", p.Name(), err)
	}
	return declaration.NewStanding(declaration.ReasonConnecting,
		"cluster %s was rebuilt: pairing with its new CA", p.Name())
}
