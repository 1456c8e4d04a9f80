package agent

import (
	"context"
	"sync"

	"causeway/identity"
)

// An encryptionReason makes a node encrypt the tunnel within its chained cluster, although its mode
// covers only other clusters.
type encryptionReason uint8

const (
	// forAuthentication holds while a policy requires authentication.
	forAuthentication encryptionReason = 1 << iota
	// besidePluginEncryption keeps what the primary plugin would have encrypted out of a plain
	// tunnel: proxied requests, and the datagrams that policies send on a round trip.
	besidePluginEncryption
)

type encryptionReasons struct {
	mu      sync.Mutex
	holding encryptionReason
}

// encryptInCluster records whether a reason holds, and publishes the resulting mode.
func (p *nodePart) encryptInCluster(ctx context.Context, reason encryptionReason, holds bool) {
	if p.cfg.Encryption.Mode != identity.EncryptInterCluster {
		return
	}

	r := &p.inCluster
	r.mu.Lock()
	defer r.mu.Unlock()

	r.holding &^= reason
	if holds {
		r.holding |= reason
	}

	mode := identity.EncryptInterCluster
	if r.holding != 0 {
		mode = identity.EncryptAll
	}
	p.own.SetEncryption(ctx, mode)
}
