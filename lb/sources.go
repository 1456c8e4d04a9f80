package lb

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Sources is a comma-separated list of the CIDRs from which external clients
// may use a frontend; "" allows all. It is a string to keep frontends
// comparable.
type Sources string

// noSources allows no client.
const noSources Sources = "none"

// NewSources allows clients in the given CIDRs. An empty list allows none.
func NewSources(ranges []netip.Prefix) Sources {
	if len(ranges) == 0 {
		return noSources
	}
	texts := make([]string, len(ranges))
	for i, r := range ranges {
		texts[i] = r.String()
	}
	return Sources(strings.Join(texts, ","))
}

// sourcesAt returns the clients allowed at one of the service's restricted
// addresses. As in Kubernetes, ranges apply only to their own family: if all are of
// the other family, every client is allowed. With no ranges at all, no client is.
func (s *Service) sourcesAt(address netip.Addr) Sources {
	own := slices.DeleteFunc(slices.Clone(s.SourceRanges), func(r netip.Prefix) bool {
		return FamilyOf(r.Addr()) != FamilyOf(address)
	})
	if len(own) == 0 && len(s.SourceRanges) > 0 {
		return ""
	}
	return NewSources(own)
}

// Ranges is the inverse of [NewSources]. It fails if s is malformed.
func (s Sources) Ranges() (ranges []netip.Prefix, err error) {
	if s == "" || s == noSources {
		return nil, nil
	}
	for text := range strings.SplitSeq(string(s), ",") {
		r, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("source range %q: %w", text, err)
		}
		ranges = append(ranges, r)
	}
	return ranges, nil
}
