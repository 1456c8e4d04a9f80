package identity

import (
	"math"
	"net/netip"
	"strconv"
	"strings"

	"causeway/lb"
)

// unmarshalAddress is lb.Unmarshal with a fast path. Addresses are most of a
// listing, and nearly all are exactly as EncodeAddress writes them.
func unmarshalAddress(value []byte) (storedAddress, error) {
	if s, ok := canonicalAddress(value); ok {
		return s, nil
	}
	var s storedAddress
	err := lb.Unmarshal(value, &s)
	return s, err
}

// canonicalAddress parses the output of EncodeAddress, unless it has escapes. It
// returns false for all other input, valid or not.
func canonicalAddress(value []byte) (s storedAddress, ok bool) {
	if len(value) > lb.MaxValue {
		return s, false
	}
	r := canonicalReader{rest: string(value)}
	ip, err := netip.ParseAddr(r.text(`{"ip":"`))
	number := r.number(`,"identity":`)
	s = storedAddress{IP: ip, Identity: Number(number)}
	s.Node = r.text(`,"node":"`)
	s.Endpoint = r.text(`,"endpoint":"`)
	s.Workload = r.text(`,"workload":"`)
	s.Claimed = r.number(`,"claimed":`)
	s.Incarnation = r.number(`,"incarnation":`)
	s.Sequence = r.number(`,"sequence":`)
	return s, err == nil && number <= math.MaxUint32 && r.rest == "}"
}

// canonicalReader reads the fields of compact JSON in a known order. A field that
// is missing, or that it cannot read, is zero and is not consumed.
type canonicalReader struct{ rest string }

func (r *canonicalReader) text(prefix string) string {
	rest, ok := strings.CutPrefix(r.rest, prefix)
	for i := 0; ok && i < len(rest) && rest[i] >= ' ' && rest[i] <= '~' && rest[i] != '\\'; i++ {
		if rest[i] == '"' {
			r.rest = rest[i+1:]
			return rest[:i]
		}
	}
	return ""
}

func (r *canonicalReader) number(prefix string) uint64 {
	rest, ok := strings.CutPrefix(r.rest, prefix)
	end := strings.IndexAny(rest, ",}")
	if !ok || end < 1 || rest[0] == '0' && end > 1 {
		return 0
	}
	n, err := strconv.ParseUint(rest[:end], 10, 64)
	if err != nil {
		return 0
	}
	r.rest = rest[end:]
	return n
}
