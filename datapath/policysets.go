package datapath

import (
	"errors"

	"causeway/policy"
)

// ruleSet is what the kernel has of a set.
type ruleSet struct {
	keys []judgeRuleKey
	// whole: this process has written all of it. Another may have ended in the midst.
	whole bool
	// ruled has the bit SCOPE_HAS_RULES of bpf/lib/scope.h for each direction with rules.
	ruled uint32
}

// rulePrefixBits precede the protocol in a rule's key; see bpf/lib/rules.h.
const rulePrefixBits = 32 + 64 + 64

func (p *Policies) set(id policy.ID) *ruleSet {
	if p.sets[id] == nil {
		p.sets[id] = &ruleSet{}
	}
	return p.sets[id]
}

// ruleBits returns a set's part of subject.scope.
func (p *Policies) ruleBits(id policy.ID) uint32 {
	if set := p.sets[id]; set != nil {
		return set.ruled
	}
	return 0
}

// PutSet writes a rule set. If it does not fit, none of its rules remain.
func (p *Policies) PutSet(s *policy.Set) error {
	has := p.set(s.ID)
	if has.whole {
		return nil
	}
	for _, m := range s.Matches {
		has.ruled |= 16 << m.Direction
	}
	entries, err := s.Entries()
	if err != nil {
		return err
	}
	if has.whole = len(has.keys) == len(entries); has.whole {
		return nil
	}
	for e, effect := range entries {
		key := judgeRuleKey{
			PrefixLen: rulePrefixBits + uint32(e.Bits), Direction: uint32(e.Direction), Set: uint64(s.ID), Peer: uint64(e.Peer),
			Protocol: uint8(e.Protocol), Port: [2]uint8{uint8(e.Port >> 8), uint8(e.Port)},
		}
		if err := p.View().rules.write(key, judgeEffect{Admin: effect.Admin, Baseline: effect.Baseline, Flags: effect.Flags}); err != nil {
			return errors.Join(err, p.removeSet(s.ID))
		}
		has.keys = append(has.keys, key)
	}
	has.whole = true
	return nil
}

func (p *Policies) removeSet(id policy.ID) (err error) {
	for _, key := range p.sets[id].keys {
		err = errors.Join(err, p.View().rules.del(key))
	}
	delete(p.sets, id)
	return err
}
