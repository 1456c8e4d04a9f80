package peering

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"causeway/clustermesh/internal/nodelink"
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

// pinnedCA returns the fingerprint of a peer's CA, or zero if that is unreadable.
func (p *Peer) pinnedCA() (f pki.Fingerprint) {
	if ca, err := pki.ParseCert([]byte(p.Authority)); err == nil {
		f = pki.FingerprintOf(ca)
	}
	return f
}

func (h *Holder) readSuccessor(ctx context.Context, p Peer, maxAge time.Duration) (s successor, found bool) {
	entry, err := h.Store.Get(ctx, successorPrefix+p.Name())
	found = err == nil && json.Unmarshal(entry.Value, &s) == nil &&
		s.Replaces == p.pinnedCA().String() && h.Now().Sub(s.At).Abs() < maxAge
	return s, found
}

// describeRecord tells an authenticated caller how it relates to its record here.
func (h *Holder) describeRecord(ctx context.Context, req *PairRequest, resp *PairResponse) error {
	p, found, err := h.records.get(ctx, req.GetCluster())
	if err != nil {
		return err
	}
	resp.Unpaired = !found || p.State == Left
	pinned := p.pinnedCA()
	if !found || p.State != Connected || replaceable(p.Peer, h.Now()) || bytes.Equal(pinned[:], req.GetAuthority()) {
		return nil
	}
	d, _ := h.Declarations.Lookup(ctx, p.Name())
	resp.PinnedAuthority, resp.MayReplace = pinned[:], d.ReplaceCA == pinned.String()
	if _, recent := h.readSuccessor(ctx, p.Peer, successorRefresh); recent {
		return nil
	}
	return h.Store.Put(ctx, successorPrefix+p.Name(), encode(successor{
		CA: pki.Fingerprint(req.GetAuthority()).String(), Replaces: pinned.String(), At: h.Now().UTC(),
	}))
}

// rejectedCA describes a response from a peer that has pinned another CA for this
// cluster.
func rejectedCA(self, peer string, resp *PairResponse) *Standing {
	if resp.GetMayReplace() {
		return standing(ReasonWaitingForPeer, "cluster %s accepts this cluster's new CA "+
			"once the earlier cluster %s no longer responds", peer, self)
	}
	return standing(ReasonCARejected, "cluster %s has pinned another CA for %s: if this cluster was rebuilt, %s there",
		peer, self, howToReplace(self, pki.Fingerprint(resp.GetPinnedAuthority())))
}

// diagnose handles a connected peer whose API has failed with cause.
func (r *Reconciler) diagnose(ctx context.Context, t *declarationState, p Peer, cause error) *Standing {
	if r.carriesTraffic(ctx, p) {
		t.unpairedSince, t.next = time.Time{}, r.h.Now().Add(checkInterval)
		return standing(ReasonConnected, "connected with cluster %s since %s, path: %s; "+
			"its controller does not respond, so only this cluster's view is known",
			t.Peer, formatTime(p.Since), describePath(ctx, r.h.agents, p))
	}
	pinned := p.pinnedCA()
	newCA, err := r.findSuccessor(ctx, t, p)
	allowed := t.ReplaceCA == pinned.String()
	switch {
	case newCA != "" && allowed:
		return r.replace(ctx, p, newCA)
	case newCA != "":
		return standing(ReasonPeerCAChanged, "a cluster with the shared secret and the new CA %s claims to be %s: "+
			"if it was rebuilt, %s", newCA, t.Peer, howToReplace(t.Peer, pinned))
	case !t.unpairedSince.IsZero() && r.h.Now().Sub(t.unpairedSince) > unpairedGrace:
		r.h.client.handleRejection(ctx, p, ErrLeft)
		return standing(ReasonConnecting, "cluster %s no longer has a record of this cluster: reconnecting", t.Peer)
	case !errors.Is(cause, nodelink.ErrOtherCA):
		return standing(ReasonPeerUnreachable, "run clustermesh troubleshoot %s: %s", t.Peer, cause)
	case allowed && err != nil:
		return standing(ReasonPeerCAChanged, "spec.replaceCA admits a new CA once cluster %s proves the secret: %s",
			t.Peer, err)
	}
	return standing(ReasonPeerCAChanged, "cluster %s has a new CA, or the connection is intercepted: "+
		"if it was rebuilt, %s", t.Peer, howToReplace(t.Peer, pinned))
}

// carriesTraffic reports whether an agent reaches the peer's pods, gossip and etcd.
// Only the pinned cluster has a certificate for the latter.
func (r *Reconciler) carriesTraffic(ctx context.Context, p Peer) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	own, err := r.h.agents.report(ctx, p.Name())
	return err == nil && own.RTT > 0 && len(own.Problems) == 0
}

// findSuccessor returns the CA of another cluster that has proved the secret in the
// peer's name, or else why none has. It also updates t.unpairedSince.
func (r *Reconciler) findSuccessor(ctx context.Context, t *declarationState, p Peer) (ca string, err error) {
	if invalid := t.Check(r.h.Self.Cluster); invalid != nil {
		return "", errors.New(invalid.Message)
	}
	if s, found := r.h.readSuccessor(ctx, p, successorTTL); found {
		return s.CA, nil
	}
	if t.passive() || !r.h.cfg.NodeCredentials || r.h.Now().Before(t.nextProbe) {
		return "", t.probeErr
	}
	since := t.unpairedSince
	t.unpairedSince = time.Time{}
	t.probeErr = nil
	err = r.h.pairWith(ctx, t.Declaration, false, func(server pki.Fingerprint, resp *PairResponse) error {
		switch {
		case server != p.pinnedCA():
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
		if s.Reason == ReasonSecretMismatch {
			t.nextProbe = r.h.Now().Add(mismatchRetry)
		}
	}
	return ca, t.probeErr
}

// replace drops the record of a rebuilt peer, which then pairs like a new one. That
// uses up the permission, which names the dropped CA.
func (r *Reconciler) replace(ctx context.Context, p Peer, newCA string) *Standing {
	r.h.Log.Info("replacing a rebuilt peer, as spec.replaceCA allows",
		"cluster", p.Name(), "oldCA", p.pinnedCA(), "newCA", newCA)
	err := r.h.updateMark(ctx, p.Name(), func(m *declaredMark) {
		m.Path = ""
		m.Rebuilt = true
	})
	if err == nil {
		err = r.drop(ctx, p.Name(), true)
	}
	if err != nil {
		return standing(ReasonPending, "cannot disconnect the earlier cluster %s: %s", p.Name(), err)
	}
	return standing(ReasonConnecting, "cluster %s was rebuilt: pairing with its new CA", p.Name())
}

func howToReplace(peer string, pinned pki.Fingerprint) string {
	return fmt.Sprintf("set spec.replaceCA: %s in the Peering %s", pinned, peer)
}
