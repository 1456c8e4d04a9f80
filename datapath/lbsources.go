package datapath

import (
	"errors"
	"net/netip"
	"slices"

	"causeway/lb"
)

// sourceKeyBits is the number of bits before the client address in a source
// key; see bpf/lib/source_ranges.h.
const sourceKeyBits = 160

func toSourceKey(frontend bpfFrontendKey, p netip.Prefix) bpfSourceKey {
	like := toPrefixKey(p)
	return bpfSourceKey{
		PrefixLen: like.PrefixLen - keyPrefixBits + sourceKeyBits, Frontend: frontend,
		Client: like.Address,
	}
}

func (k bpfSourceKey) client() netip.Prefix {
	return bpfAddressKey{PrefixLen: k.PrefixLen - sourceKeyBits + keyPrefixBits, Address: k.Client}.prefix()
}

// sourceRanges maintains the client CIDRs that may use each external frontend.
// The balancer's lock guards it.
type sourceRanges struct {
	t *table[bpfSourceKey, uint32]
	// allowed mirrors the kernel.
	allowed map[bpfFrontendKey][]netip.Prefix
}

// add allows more client CIDRs to use a frontend. It skips CIDRs of the other
// IP family, which can match no client.
func (s *sourceRanges) add(key bpfFrontendKey, ranges []netip.Prefix) error {
	for _, r := range ranges {
		r = r.Masked()
		if r.Addr().Is4() != key.Address.addr().Is4() || slices.Contains(s.allowed[key], r) {
			continue
		}
		source := toSourceKey(key, r)
		if err := s.t.put(source, source.PrefixLen); err != nil {
			return err
		}
		s.allowed[key] = append(s.allowed[key], r)
	}
	return nil
}

// retain removes a frontend's CIDRs that are not in ranges.
func (s *sourceRanges) retain(key bpfFrontendKey, ranges []netip.Prefix) error {
	var errs []error
	s.allowed[key] = slices.DeleteFunc(s.allowed[key], func(have netip.Prefix) bool {
		if slices.ContainsFunc(ranges, func(r netip.Prefix) bool { return r.Masked() == have }) {
			return false
		}
		err := s.t.del(toSourceKey(key, have))
		errs = append(errs, err)
		return err == nil
	})
	if len(s.allowed[key]) == 0 {
		delete(s.allowed, key)
	}
	return errors.Join(errs...)
}

// restore adopts the CIDRs in the kernel, and deletes those of missing frontends.
func (s *sourceRanges) restore(frontends map[frontendID]bpfFrontend) (err error) {
	for key := range s.t.all(&err) {
		s.allowed[key.Frontend] = append(s.allowed[key.Frontend], key.client())
	}
	errs := []error{err}
	for key := range s.allowed {
		if _, there := frontends[frontendID{key, true}]; !there {
			errs = append(errs, s.retain(key, nil))
		}
	}
	return errors.Join(errs...)
}

// addSources fills in the allowed client CIDRs of the frontends that have them.
func (m *Maps) addSources(entries []FrontendEntry) (err error) {
	if !slices.ContainsFunc(entries, func(e FrontendEntry) bool { return e.Sources != "" }) {
		return nil
	}

	ranges := map[bpfFrontendKey][]netip.Prefix{}
	for key := range m.sources.all(&err) {
		ranges[key.Frontend] = append(ranges[key.Frontend], key.client())
	}

	for i := range entries {
		if e := &entries[i]; e.Sources != "" {
			key, _ := frontendKey(e.FrontendKey) // A key from the kernel is valid.
			own := ranges[key.bpfFrontendKey]
			slices.SortFunc(own, netip.Prefix.Compare)
			e.Sources = lb.NewSources(own)
		}
	}
	return err
}
