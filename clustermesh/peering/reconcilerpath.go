package peering

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"causeway/clustermesh/peering/records"
)

// Applying the path of a Declaration to a connected peer.

const (
	// The pause after a rejected change doubles up to lastPathRetry.
	lastPathRetry = 5 * time.Minute
	// trialRetry is the pause after a failed trial, which has stalled traffic.
	trialRetry = time.Hour
)

// needsChange reports whether a connection on the current path must follow its
// declaration. A new declaration adopts any path that it allows.
func needsChange(current, declared, satisfied records.PathChoice) bool {
	if current == declared || (current == records.ChooseDirect && declared.IsAuto()) {
		return false
	}
	return !declared.Allows(current) || (satisfied != "" && satisfied != declared)
}

// applyPath changes the path to a peer if its declaration asks for that, and returns
// the peer's record. It keeps the reason for a failure in t.pathErr.
func (r *Reconciler) applyPath(ctx context.Context, t *declarationState, p records.Peer) records.Peer {
	if err := viaChanged(t.Declaration, p); err != nil {
		t.pathErr = err
		return p
	}
	declared := cmp.Or(t.Path, records.ChooseAuto)
	mark, err := r.h.readMark(ctx, t.Peer)
	if err != nil || p.Change != nil {
		return p
	}
	if t.Via == "" && needsChange(p.Choice(), declared, mark.Path) {
		if r.h.Now().Before(t.pathRetry) || !r.setPath(ctx, t) {
			return p
		}
		if now, found, _ := r.h.records.Get(ctx, t.Peer); found {
			p = now.Peer
		}
	}
	t.pathErr = nil
	t.pathPause = 0
	t.pathRetry = time.Time{}
	if mark.Path != declared || mark.Rebuilt {
		// On failure, the next check repeats this.
		_ = r.h.updateMark(ctx, t.Peer, func(m *declaredMark) {
			m.Path = declared
			m.Rebuilt = false
		})
	}
	return p
}

func (r *Reconciler) setPath(ctx context.Context, t *declarationState) (ok bool) {
	o := PathOptions{Path: t.Path, AllowNodeAddressChange: t.AllowNodeAddressChange, declaration: &t.Declaration}
	t.pathErr = r.h.SetPath(ctx, t.Peer, o, func(e Event) {
		if e.Notice {
			r.h.Log.Info(e.Text, "cluster", t.Peer)
		}
	})
	if t.pathErr == nil {
		return true
	}
	t.pathPause = min(max(2*t.pathPause, firstConnectRetry), lastPathRetry)
	if errors.As(t.pathErr, new(*trialError)) {
		t.pathPause = trialRetry
	}
	// If both Peerings were edited at once, their changes have rejected each other.
	t.pathRetry = r.h.Now().Add(t.pathPause + rand.N(4*firstConnectRetry))
	return false
}

// declaredPath implements pathChanger.declared.
func (h *Holder) declaredPath(ctx context.Context, peer string) records.PathChoice {
	if h.Declarations == nil {
		return ""
	}
	d, _ := h.Declarations.Lookup(ctx, peer)
	return d.Path
}
