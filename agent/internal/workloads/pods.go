package workloads

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/identity/spiffe/svid"
	"causeway/policy"
)

// podRegistry tracks the callers that may get an identity, and their connections.
type podRegistry struct {
	cfg *Config
	mu  *monitor

	pods map[string]*pod // by key
	byIP map[netip.Addr]*pod
	// Rejected connections.
	unknownCallers, overLimit uint64
}

// pod is one sandbox. Another with the same name or IP is another pod.
type pod struct {
	svid.Pod
	key string
	// ctx ends when the pod is gone.
	ctx    context.Context
	cancel context.CancelFunc

	// Guarded by Server.mu.
	connections int
	holds       int // see podRegistry.hold
	renewing    bool
	credential  *credential
	tokens      *podTokens // nil until it makes a JWT call
	failure     error      // of the last attempt
}

// syncPods makes pods match the endpoints table.
func (r *podRegistry) syncPods(ctx context.Context) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	rows, changed := r.cfg.Tables.Endpoints.AllWatch(r.cfg.Tables.DB.ReadTxn())
	gone := r.pods
	r.pods, r.byIP = map[string]*pod{}, map[netip.Addr]*pod{}
	for row := range rows {
		subject, key := subjectOf(&row.Object)
		p := gone[key]
		delete(gone, key)
		if p == nil {
			p = &pod{Pod: subject, key: key}
			p.ctx, p.cancel = context.WithCancel(ctx)
		}
		r.pods[key] = p
		for _, ip := range row.Object.Addresses() {
			r.byIP[ip] = p
		}
	}
	for _, p := range gone {
		if p.holds > 0 {
			r.pods[p.key] = p
			continue
		}
		p.cancel()
		r.dropCredential(p)
	}
	return changed
}

// subjectOf returns an endpoint's subject, and a key that no later endpoint has.
func subjectOf(ep *identity.Endpoint) (svid.Pod, string) {
	subject := svid.Pod{Namespace: ep.Namespace, Name: ep.Name, UID: ep.UID}
	if ep.Sandbox == "" || ep.Network != "" {
		subject.ServiceAccount = cmp.Or(ep.Labels[policy.ServiceAccountLabel], "default")
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %d", subject, ep.Sandbox, ep.Created.UnixNano()))
	return subject, fmt.Sprintf("%x", sum[:16])
}

// hold returns the caller for a subject that is independent of the endpoints
// table. It exists until each hold has been released.
func (r *podRegistry) hold(ctx context.Context, subject svid.Pod) *pod {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := hashKey("held", subject.Namespace, subject.Name, subject.UID)
	p := r.pods[key]
	if p == nil {
		p = &pod{Pod: subject, key: key}
		p.ctx, p.cancel = context.WithCancel(ctx)
		r.pods[key] = p
	}
	p.holds++
	return p
}

func (r *podRegistry) release(p *pod) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p.holds--
	if p.holds == 0 {
		p.cancel()
		r.dropCredential(p)
		delete(r.pods, p.key)
	}
}

// at returns the pod that has an IP, or nil.
func (r *podRegistry) at(ip netip.Addr) *pod {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.byIP[ip]; p != nil && r.owns(p, ip) {
		return p
	}
	return nil
}

// owns checks the table itself, because byIP lags behind it.
func (r *podRegistry) owns(p *pod, ip netip.Addr) bool {
	row, _, ok := r.cfg.Tables.Endpoints.Get(r.cfg.Tables.DB.ReadTxn(),
		r.cfg.Tables.Endpoints.ByKey(p.Namespace+"/"+p.Name))
	if !ok {
		return false
	}
	_, key := subjectOf(&row.Object)
	return key == p.key && (row.Object.Address == ip || row.Object.Address6 == ip)
}

// admitCaller counts a connection, unless the caller is unknown or has too many.
func (r *podRegistry) admitCaller(p *pod) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case p == nil:
		r.unknownCallers++
	case p.connections >= maxConnectionsPerPod:
		r.overLimit++
	default:
		p.connections++
		return true
	}
	return false
}

func (r *podRegistry) disconnected(p *pod) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p.connections--
}

// dropUntrusted triggers the immediate reissue of SVIDs whose CA was replaced
// without a rotation. The caller must hold mu.
func (r *podRegistry) dropUntrusted(own svid.Bundle) {
	for _, p := range r.pods {
		if p.credential == nil {
			continue
		}
		if _, err := own.Verify(p.credential.certs); err != nil {
			r.dropCredential(p)
		}
	}
}

// renewOutdatedNames triggers the reissue of SVIDs whose DNS names have changed.
// The caller must hold mu.
func (r *podRegistry) renewOutdatedNames(digests map[string]uint64) {
	for _, p := range r.pods {
		want, known := digests[p.UID]
		if c := p.credential; known && c != nil && svid.NamesDigest(c.certs[0].DNSNames) != want {
			due := *c
			due.RenewAt = time.Time{}
			p.credential = &due
			r.mu.notify()
		}
	}
}
