package datapath

import (
	"errors"

	"causeway/identity"
)

// AuthRole is an identity's part in the rules that require authentication. In
// chained mode, traffic between a subject and a peer takes the tunnel; see
// bpf/lib/auth_roles.h.
type AuthRole struct{ Subject, Peer bool }

// authWords is the length of the map auth_roles.
const authWords = 1 << 16 / 64

// PutAuthRoles sets the roles of some of this cluster's identities. With
// replace, all others lose theirs. It may be called without Open.
func (p *Policies) PutAuthRoles(roles map[identity.Number]AuthRole, replace bool) error {
	t := table[uint32, bpfAuthRoles]{m: p.loader.maps[bpfMapAuthRoles]}
	words := map[uint32]bpfAuthRoles{}
	for i := uint32(0); replace && i < authWords; i++ {
		words[i] = bpfAuthRoles{}
	}

	for n, role := range roles {
		i := uint32(n&0xffff) / 64
		bit := uint64(1) << (n % 64)
		word, known := words[i]
		if !known {
			var err error
			if word, _, err = t.get(i); err != nil {
				return err
			}
		}
		word.Subjects, word.Peers = withBit(word.Subjects, bit, role.Subject), withBit(word.Peers, bit, role.Peer)
		words[i] = word
	}

	var errs []error
	for i, word := range words {
		errs = append(errs, t.write(i, word))
	}
	return errors.Join(errs...)
}

func withBit(word, bit uint64, set bool) uint64 {
	if set {
		return word | bit
	}
	return word &^ bit
}
