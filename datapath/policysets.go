package datapath

import (
	"errors"

	"causeway/policy"
)

// ruleSet mirrors a set's entries in the kernel.
type ruleSet struct {
	keys []judgeRuleKey
	// complete means that this process has written or counted every entry. A
	// previous one may have died halfway.
	complete bool
	// scopeBits has SCOPE_HAS_RULES of bpf/lib/policy_scope.h set for each direction
	// with rules, SCOPE_DENIES_EGRESS and SCOPE_GUARDED.
	scopeBits uint32
}

// rulePrefixBits is the number of bits before the protocol in a rule key; see
// bpf/lib/policy_rules.h.
const rulePrefixBits = 32 + 64 + 64

const scopeDeniesEgress, scopeGuarded = 128, 256

func (p *Policies) set(id policy.ID) *ruleSet {
	if p.sets[id] == nil {
		p.sets[id] = &ruleSet{}
	}
	return p.sets[id]
}

// ruleBits returns a set's part of subject.scope.
func (p *Policies) ruleBits(id policy.ID) uint32 {
	if set := p.sets[id]; set != nil {
		return set.scopeBits
	}
	return 0
}

// PutSet writes a rule set. If it does not fit, none of its rules remain.
func (p *Policies) PutSet(s *policy.Set) error {
	has := p.set(s.ID)
	if has.complete {
		return nil
	}

	for _, m := range s.Matches {
		has.scopeBits |= 16 << m.Direction
		if m.Direction == policy.Egress && m.Effect.Denies() {
			has.scopeBits |= scopeDeniesEgress
		}
		if m.Effect.Guards() {
			has.scopeBits |= scopeGuarded
		}
	}

	entries, err := s.Entries()
	if err != nil {
		return err
	}

	has.complete = len(has.keys) == len(entries)
	if has.complete {
		return nil
	}

	for e, effect := range entries {
		key := judgeRuleKey{
			PrefixLen: rulePrefixBits + uint32(e.Bits), Direction: uint32(e.Direction),
			Set:      uint64(s.ID),
			Peer:     uint64(e.Peer),
			Protocol: uint8(e.Protocol), Port: [2]uint8{uint8(e.Port >> 8), uint8(e.Port)},
		}
		value := judgeEffect{Admin: effect.Admin, Baseline: effect.Baseline, Flags: effect.Flags}
		if err := p.View().rules.write(key, value); err != nil {
			return errors.Join(err, p.removeSet(s.ID))
		}
		has.keys = append(has.keys, key)
	}

	has.complete = true
	return nil
}

// PeersInUse returns the peers of the sets that any subject has.
func (p *Policies) PeersInUse() map[policy.ID]bool {
	sets := map[policy.ID]bool{}
	peers := map[policy.ID]bool{}
	for _, s := range p.subjects {
		sets[policy.ID(s.Set)], sets[policy.ID(s.Audited)] = true, true
	}

	for id, set := range p.sets {
		if sets[id] {
			for _, key := range set.keys {
				peers[policy.ID(key.Peer)] = true
			}
		}
	}
	return peers
}

func (p *Policies) removeSet(id policy.ID) (err error) {
	for _, key := range p.sets[id].keys {
		err = errors.Join(err, p.View().rules.del(key))
	}
	delete(p.sets, id)
	return err
}
