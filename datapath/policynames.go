package datapath

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"

	"causeway/policy"
)

// answersMap caches the DNS answers that pods have received, so that a new FQDN
// rule also covers addresses that were resolved earlier. No BPF program reads
// it. It is a pinned map because the proxy writes it, the agent reads it, and
// it has to outlive both. The value is the expiry in seconds since boot.
const answersMap = "policy_answers"

type answerKey struct {
	Peer judgeNamedKey
	Name [256]byte // in lower case, padded with zeros
}

// namedMax is NAMED_MAX of bpf/lib/policy_rules.h.
const namedMax = 32 * 1024

func answersSpec() *ebpf.MapSpec {
	return &ebpf.MapSpec{
		Name: answersMap, Type: ebpf.LRUHash, KeySize: uint32(unsafe.Sizeof(answerKey{})),
		ValueSize:  4,
		MaxEntries: namedMax,
	}
}

func (v *PolicyView) initNames() {
	limit := nameLimit(onlineCPUs())
	v.named = nameTable[judgeNamedKey, judgeNamed]{
		view: v, limit: limit, added: addressesAdded, lost: addressesLost,
		describe: func(key *judgeNamedKey, n *judgeNamed) (judgeNamedKey, uint32) { return *key, slices.Max(n.Until[:]) },
	}
	v.answers = nameTable[answerKey, uint32]{
		view: v, limit: limit, added: answersAdded, lost: answersLost,
		describe: func(key *answerKey, until *uint32) (judgeNamedKey, uint32) { return key.Peer, *until },
	}
	v.named.m = v.lazy[namedMap]
	v.answers.m = v.lazy[answersMap]
	v.counters.pinned = v.lazy[nameCountersMap]
}

// CacheAnswers creates the cache of DNS answers and the other maps that the DNS
// proxy needs, unless they exist. They take 48 MiB. Afterwards the view works
// without privileges.
func (v *PolicyView) CacheAnswers() error { return v.lazy.each((*lazyMap).create) }

// RecordAnswer caches that a pod has resolved a name to some addresses.
func (v *PolicyView) RecordAnswer(
	pod netip.Addr, name string, addresses []netip.Addr, lasting time.Duration,
) error {
	var key answerKey
	m, err := v.lazy[answersMap].open()
	if m == nil || len(name) > len(key.Name) { // Only escapes make a name so long.
		return err
	}

	ep, ok, err := v.endpoint(pod)
	if !ok {
		return err
	}

	copy(key.Name[:], strings.ToLower(name))
	until := uint32((uptime() + lasting).Seconds())
	for _, a := range addresses {
		key.Peer = judgeNamedKey{Link: ep.Ifindex, Address: toIP(a)}
		err := v.answers.update(key, func(before uint32) uint32 { return max(before, until) })
		if err != nil && !isOverShare(err) { // The current rules do not need the cache.
			return err
		}
	}
	return nil
}

// eachAnswer visits expired answers too: they still cover the connections that
// were opened in time.
func (v *PolicyView) eachAnswer(
	visit func(peer judgeNamedKey, name string, until uint32),
) (err error) {
	for key, until := range v.answers.scan(&err) {
		name, _, _ := bytes.Cut(key.Name[:], []byte{0})
		visit(key.Peer, string(name), until)
	}
	return err
}

// ResolvedNames returns a lookup in a snapshot of the cache: the names that a
// pod has resolved to an address.
func (v *PolicyView) ResolvedNames() (func(pod, address netip.Addr) []string, error) {
	names := map[judgeNamedKey][]string{}
	err := v.eachAnswer(func(peer judgeNamedKey, name string, _ uint32) { names[peer] = append(names[peer], name) })
	return func(pod, address netip.Addr) []string {
		ep, _, _ := v.endpoint(pod) // On failure the index is 0, which matches no answer.
		return names[judgeNamedKey{Link: ep.Ifindex, Address: toIP(address)}]
	}, err
}

// Readmit matches cached answers against the FQDN patterns of pods, given by
// interface index, and admits the addresses until their original expiry.
func (v *PolicyView) Readmit(patterns map[int]map[policy.ID]policy.Pattern) error {
	if len(patterns) == 0 {
		return nil
	}

	matches := map[judgeNamedKey]map[policy.ID]uint32{}
	err := v.eachAnswer(func(peer judgeNamedKey, name string, until uint32) {
		for id, pattern := range patterns[int(peer.Link)] {
			if !pattern.Matches(name) {
				continue
			}
			if matches[peer] == nil {
				matches[peer] = map[policy.ID]uint32{}
			}
			matches[peer][id] = max(matches[peer][id], until)
		}
	})
	for peer, expiries := range matches {
		err = cmp.Or(err, v.admit(peer, expiries))
	}
	return err
}

// Admit makes an address match some FQDN peers for a pod, for a limited time. A pod
// that has used up its share loses its oldest addresses. If its connections use them
// all, the error has a method OverShare.
func (v *PolicyView) Admit(
	pod, address netip.Addr, peers []policy.ID, lasting time.Duration,
) error {
	ep, ok, err := v.endpoint(pod)
	if !ok {
		return err
	}
	expiries := map[policy.ID]uint32{}
	until := uint32((uptime() + lasting).Seconds())
	for _, id := range peers {
		expiries[id] = until
	}
	return v.admit(judgeNamedKey{Link: ep.Ifindex, Address: toIP(address)}, expiries)
}

func (v *PolicyView) admit(key judgeNamedKey, expiries map[policy.ID]uint32) error {
	return v.named.update(key, func(before judgeNamed) judgeNamed {
		return withPeers(before, expiries)
	})
}

// withPeers adds peers to an address. When its slots are full, they replace the
// other peers that expire first, but never each other.
func withPeers(names judgeNamed, expiries map[policy.ID]uint32) judgeNamed {
	for id, until := range expiries {
		slot := slices.Index(names.Peers[:], uint64(id))
		if slot >= 0 {
			names.Until[slot] = max(names.Until[slot], until)
			continue
		}
		for i, other := range names.Peers {
			if _, keep := expiries[policy.ID(other)]; !keep && (slot < 0 || names.Until[i] < names.Until[slot]) {
				slot = i
			}
		}
		if slot >= 0 {
			names.Peers[slot] = uint64(id)
			names.Until[slot] = until
		}
	}
	return names
}
