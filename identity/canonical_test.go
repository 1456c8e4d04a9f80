package identity

import (
	"bytes"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"causeway/internal/codec"
)

func fullAddressValue() []byte {
	return EncodeAddress(Address{
		Prefix: netip.MustParsePrefix("10.2.1.5/32"), Identity: 2<<16 + 300, Node: "node1", Endpoint: "shop/cart-1",
		Workload: "Deployment/cart", Claimed: 7, Incarnation: 1<<64 - 1, Sequence: 10,
	})
}

// checkCanonical fails if the fast path accepts what JSON would not, or differs.
func checkCanonical(t *testing.T, value []byte) {
	got, ok := canonicalAddress(value)
	if !ok {
		return
	}
	var want storedAddress
	if err := codec.Unmarshal(value, &want); err != nil || got != want {
		t.Errorf("%q is read as %+v; as JSON it is %+v, error %v", value, got, want, err)
	}
}

func TestCanonicalAddressMatchesJSON(t *testing.T) {
	value := fullAddressValue()
	if _, ok := canonicalAddress(value); !ok {
		t.Fatalf("%s misses the fast path", value)
	}
	for i := range value {
		checkCanonical(t, value[i:])
		checkCanonical(t, value[:i])
		for b := range 256 {
			changed := bytes.Clone(value)
			changed[i] = byte(b)
			checkCanonical(t, changed)
		}
	}
	checkCanonical(t, bytes.Replace(value, []byte(`"identity":`), []byte(`"identity":99999`), 1))
}

func TestCanonicalIdentityMatchesJSON(t *testing.T) {
	value := EncodeIdentity(Identity{Number: 1<<32 - 1, Labels: Labels{"a": "cart", "b": "", "c": "x"}})
	if _, ok := canonicalIdentity(value); !ok {
		t.Fatalf("%s misses the fast path", value)
	}
	check := func(value []byte) {
		if got, ok := canonicalIdentity(value); ok {
			var want storedIdentity
			if err := codec.Unmarshal(value, &want); err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("%q is read as %+v; as JSON it is %+v, error %v", value, got, want, err)
			}
		}
	}
	for i := range value {
		for j := range len(value) + 1 { // removes or repeats each range
			check(slices.Concat(value[:i], value[j:]))
		}
		for b := range 256 {
			check(slices.Concat(value[:i], []byte{byte(b)}, value[i+1:]))
		}
	}
}
