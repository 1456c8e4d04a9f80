package identity

import (
	"net/netip"

	"causeway/internal/canonjson"
	"causeway/internal/codec"
)

// unmarshalAddress is lb.Unmarshal with a fast path. Addresses are most of a
// listing, and nearly all are exactly as EncodeAddress writes them.
func unmarshalAddress(value []byte) (storedAddress, error) {
	if s, ok := canonicalAddress(value); ok {
		return s, nil
	}
	var s storedAddress
	err := codec.Unmarshal(value, &s)
	return s, err
}

// canonicalAddress parses the output of EncodeAddress, unless it has escapes or is a
// forwarder's. It returns false for all other input, valid or not.
func canonicalAddress(value []byte) (s storedAddress, ok bool) {
	if len(value) > codec.MaxValue {
		return s, false
	}
	r := canonjson.Reader(value)
	ip, err := netip.ParseAddr(r.Text(`{"ip":"`))
	s = storedAddress{IP: ip, Identity: Number(r.Uint(`,"identity":`, 32)),
		Node:        r.Text(`,"node":"`),
		Endpoint:    r.Text(`,"endpoint":"`),
		Workload:    r.Text(`,"workload":"`),
		Claimed:     r.Uint(`,"claimed":`, 64),
		Incarnation: r.Uint(`,"incarnation":`, 64),
		Sequence:    r.Uint(`,"sequence":`, 64)}
	return s, err == nil && r == "}"
}

// unmarshalIdentity is lb.Unmarshal with a fast path.
func unmarshalIdentity(value []byte) (storedIdentity, error) {
	if s, ok := canonicalIdentity(value); ok {
		return s, nil
	}
	var s storedIdentity
	err := codec.Unmarshal(value, &s)
	return s, err
}

// canonicalIdentity is canonicalAddress for an identity with labels.
func canonicalIdentity(value []byte) (s storedIdentity, ok bool) {
	if len(value) > codec.MaxValue {
		return s, false
	}
	r := canonjson.Reader(value)
	s = storedIdentity{Number: Number(r.Uint(`{"id":`, 32)), Labels: Labels{}}
	if s.Number == 0 || !r.Skip(`,"labels":{`) {
		return s, false
	}
	for last, more := "", true; more; more = r.Skip(",") {
		key := r.Text(`"`)
		unread := len(r)
		// Sorted keys rule out duplicates.
		s.Labels[key] = r.Text(`:"`)
		if key <= last || len(r) == unread {
			return s, false
		}
		last = key
	}
	return s, r == "}}"
}
