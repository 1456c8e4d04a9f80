package mergeplan

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/preflight"
	"causeway/identity/pki"
	"causeway/internal/validate"
	"causeway/internal/version"
)

// Member is a cluster that a survey has found. Its fields are as in [rpc.Member].
type Member struct {
	Name        string
	authority   pki.Fingerprint
	Unreachable string
	Ring        []byte
	RingAt      uint64
	Side        *preflight.Side
	Conflicts   []string
}

// encryptsWith reports whether key is known to be a member's primary key.
func (c Member) encryptsWith(key []byte) bool {
	return bytes.Equal(c.Ring, gossipkeys.Hash(gossip.Ring{Keys: [][]byte{key}}))
}

func ParseMember(m *rpc.Member) (Member, error) {
	if validate.Name("cluster", m.GetName()) != nil || len(m.GetAuthority()) != len(pki.Fingerprint{}) {
		return Member{}, errors.New("invalid cluster name or CA fingerprint")
	}
	found := Member{
		Name: m.GetName(), authority: pki.Fingerprint(m.GetAuthority()), Unreachable: nodelink.Sanitize(m.GetUnreachable()),
		Ring: m.GetRing(), RingAt: m.GetRingAt(),
	}
	if err := gossipkeys.CheckTime(found.RingAt); err != nil {
		return Member{}, fmt.Errorf("cluster %s: %w", found.Name, err)
	}
	for _, conflict := range m.GetConflicts()[:min(len(m.GetConflicts()), 16)] {
		found.Conflicts = append(found.Conflicts, nodelink.Sanitize(conflict))
	}
	if m.GetSide() != nil {
		s, err := preflight.ParseSide(m.GetSide())
		if err != nil {
			return Member{}, fmt.Errorf("cluster %s: %w", found.Name, err)
		}
		found.Side = &s
	}

	var unsupported error
	switch {
	case m.GetOutdated():
		unsupported = version.Check("cluster "+found.Name, "")
	case found.Side != nil:
		unsupported = preflight.CheckVersion(found.Side.Info)
	}
	if unsupported != nil {
		found.Conflicts = append(found.Conflicts, unsupported.Error())
	}
	return found, nil
}

// Mesh is the result of a survey. Its first member is where the survey began.
type Mesh []Member

func (m Mesh) Find(name string) (Member, bool) {
	i := slices.IndexFunc(m, func(c Member) bool { return c.Name == name })
	if i < 0 {
		return Member{}, false
	}
	return m[i], true
}

// Down returns a member that did not respond.
func (m Mesh) Down() (Member, bool) {
	i := slices.IndexFunc(m, func(c Member) bool { return c.Unreachable != "" })
	if i < 0 {
		return Member{}, false
	}
	return m[i], true
}

// RingAt returns the time of the latest change of any member's keys.
func (m Mesh) RingAt() (at uint64) {
	for _, c := range m {
		at = max(at, c.RingAt)
	}
	return at
}

// CheckCurrent keeps a cluster that has missed a rotation from spreading its old keys.
func (m Mesh) CheckCurrent(ring gossip.Ring) error {
	for _, c := range m {
		if len(c.Ring) > 0 && c.RingAt > ring.At && !slices.ContainsFunc(ring.Keys, c.encryptsWith) {
			return fmt.Errorf("cluster %s has newer gossip keys, which this cluster has yet to receive: "+
				"try again when clustermesh status is ok", c.Name)
		}
	}
	return nil
}

// KeysInUse drops the keys that failed attempts have left, so that they do not fill the
// keyring. A lagging node may still encrypt with the second key.
func (m Mesh) KeysInUse(keys [][]byte) (used [][]byte) {
	for i, key := range keys {
		if i < 2 || slices.ContainsFunc(m, func(c Member) bool { return c.encryptsWith(key) }) {
			used = append(used, key)
		}
	}
	return used[:min(len(used), gossipkeys.MaxKeys-1)]
}

// Collect returns the members that run finds. A cluster may be found on several
// routes, of which the most informative counts.
func Collect(run func(found func(*rpc.Member) error) error) (all Mesh, err error) {
	var mu sync.Mutex
	err = run(func(m *rpc.Member) error {
		c, err := ParseMember(m)
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		switch i := slices.IndexFunc(all, func(o Member) bool { return o.Name == c.Name }); {
		case i < 0:
			all = append(all, c)
		case c.Unreachable == "" && all[i].Side == nil:
			all[i] = c
		}
		return nil
	})
	return all, err
}
