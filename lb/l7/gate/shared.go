package gate

import (
	"net/netip"
	"slices"
	"sync"

	"causeway/policy"
)

// An evaluation takes about ten system calls. Without sharing, each DNS query would pay for
// one, and so would each request on a connection with a few per second.

// generationReader is a Kernel that tells when a pod's sets may have changed. Only then can
// verdicts be shared, because a new connection must get the current ones.
type generationReader interface {
	Generation() (uint64, error)
}

// maxShared bounds the verdicts, and each one's answers.
const (
	maxShared        = 4096
	maxRecentAnswers = 64
)

// stamp says when a verdict was made. It is valid while neither number changes.
type stamp struct{ epoch, generation uint64 }

// sharedVerdicts has the verdicts of one stamp, for all connections.
type sharedVerdicts struct {
	mu     sync.RWMutex
	stamp  stamp
	byFlow map[policy.Flow]*Verdict
}

// podKey is the key of allowAll for a pod without policies, whatever its peer.
func podKey(pod netip.Addr) policy.Flow { return policy.Flow{Pod: pod} }

// flowKey omits the start time of a connection to the pod, because only FQDN rules depend on it.
func flowKey(f policy.Flow) policy.Flow {
	if f.Direction == policy.Ingress {
		f.Began = 0
	}
	return f
}

func (s *sharedVerdicts) get(at stamp, key policy.Flow) *Verdict {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.stamp != at {
		return nil
	}
	return s.byFlow[key]
}

// put must be given a stamp from before the evaluation.
func (s *sharedVerdicts) put(at stamp, key policy.Flow, v *Verdict) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stamp != at || s.byFlow == nil {
		s.stamp = at
		s.byFlow = map[policy.Flow]*Verdict{}
	}
	if len(s.byFlow) < maxShared {
		s.byFlow[key] = v
	}
}

// dependsOnNames reports whether the next DNS answer may change the verdict. It must apply
// at once. The way to the DNS server itself cannot depend on an answer.
func (v *Verdict) dependsOnNames() bool {
	hasNames := slices.ContainsFunc(v.sets, func(s *policy.Set) bool { return len(s.Names) > 0 })
	return hasNames && v.Direction == policy.Egress && !v.DNS()
}

// recentAnswers has the DNS answers that were admitted under a verdict. That lasts a tick,
// so admitting one again would change nothing.
type recentAnswers struct {
	mu     sync.Mutex
	byName map[string][]netip.Addr
}

func (r *recentAnswers) has(name string, addresses []netip.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	admitted := r.byName[name]
	return !slices.ContainsFunc(addresses, func(a netip.Addr) bool { return !slices.Contains(admitted, a) })
}

func (r *recentAnswers) add(name string, addresses []netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byName == nil {
		r.byName = map[string][]netip.Addr{}
	}
	if len(r.byName) < maxRecentAnswers {
		r.byName[name] = addresses
	}
}
