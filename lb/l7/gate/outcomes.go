package gate

import (
	"hash/maphash"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"causeway/policy"
)

// outcomes keeps a connection's denials and audits until its requests are
// recorded. By then their headers are no longer available.
type outcomes struct {
	mu     sync.Mutex
	denied netip.AddrPort
	// audited has the latest audited requests, as hashes of method and path.
	audited []uint64
}

// history has a connection's outcomes, which are nil until something is denied or audited.
type history struct{ outcomes atomic.Pointer[outcomes] }

const maxAudited = 128

var requestSeed = maphash.MakeSeed()

func requestHash(method, path []byte) uint64 {
	return maphash.Bytes(requestSeed, method)*31 + maphash.Bytes(requestSeed, path)
}

func (h *history) ensureOutcomes() *outcomes {
	if h.outcomes.Load() == nil {
		h.outcomes.CompareAndSwap(nil, new(outcomes))
	}
	return h.outcomes.Load()
}

func (h *history) noteDenial(backend netip.AddrPort) {
	o := h.ensureOutcomes()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.denied = backend
}

func (h *history) noteAudit(r policy.Request, audited bool) {
	if !audited && h.outcomes.Load() == nil {
		return
	}

	hash := requestHash(nil, nil)
	if r != nil {
		hash = requestHash(r.Method(), r.Path())
	}

	o := h.ensureOutcomes()
	o.mu.Lock()
	defer o.mu.Unlock()

	oldest := len(o.audited) - maxAudited + 1
	if audited && oldest > 0 {
		o.audited = slices.Delete(o.audited, 0, oldest)
	}

	o.audited = slices.DeleteFunc(o.audited, func(other uint64) bool { return other == hash })
	if audited {
		o.audited = append(o.audited, hash)
	}
}

// Outcome returns the backend that was denied last, and whether a policy in audit
// mode would have denied the latest request with a method and path. Both are
// empty for a connection that is not HTTP.
func (h *history) Outcome(method, path []byte) (denied netip.AddrPort, audited bool) {
	o := h.outcomes.Load()
	if o == nil {
		return denied, false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.denied, slices.Contains(o.audited, requestHash(method, path))
}
