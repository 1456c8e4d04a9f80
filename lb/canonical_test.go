package lb

import (
	"bytes"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"causeway/internal/codec"
	"causeway/internal/l4"
)

func sliceWithAllFields() Slice {
	return Slice{
		Cluster: "east", ClusterID: 255, Service: Name{"shop", "cart"}, Slice: "n", Node: "n", Incarnation: 1<<64 - 1,
		Ports: []BackendPort{{Name: "http", Protocol: l4.TCP, Port: 65535}, {Protocol: l4.UDP, Port: 53}},
		Backends: []SliceBackend{
			{Address: netip.MustParseAddr("10.1.1.2"), Endpoint: "shop/a", Node: "n", Terminating: true, Hostname: "a"},
			{Address: netip.MustParseAddr("fd00::2")},
		},
	}
}

// checkCanonical fails if the fast path accepts what JSON would not, or differs.
func checkCanonical(t *testing.T, value []byte) {
	if got, ok := canonicalSlice(value, nil); ok {
		var want Slice
		if err := codec.Unmarshal(value, &want); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("%q is read as %+v; as JSON it is %+v, error %v", value, got, want, err)
		}
	}
}

func TestCanonicalSliceMatchesJSON(t *testing.T) {
	value := encode(sliceWithAllFields())
	if _, ok := canonicalSlice(value, nil); !ok {
		t.Fatalf("%s misses the fast path", value)
	}
	for i := range len(value) + 1 {
		for j := range len(value) + 1 { // removes or repeats each range
			checkCanonical(t, slices.Concat(value[:i], value[j:]))
		}
		for b := 0; b < 256 && i < len(value); b++ {
			changed := bytes.Clone(value)
			changed[i] = byte(b)
			checkCanonical(t, changed)
		}
	}
}

func FuzzCanonicalSlice(f *testing.F) {
	f.Add(encode(sliceWithAllFields()))
	f.Fuzz(checkCanonical)
}

func TestDuplicateAmongUnsortedBackends(t *testing.T) {
	for order, valid := range map[string]bool{"312": true, "11": false, "131": false, "313": false, "3121": false} {
		s := sliceWithAllFields()
		s.Backends = nil
		for n := range strings.SplitSeq(order, "") {
			s.Backends = append(s.Backends, SliceBackend{Address: netip.MustParseAddr("10.1.1." + n)})
		}
		if err := CheckSlice(s); (err == nil) != valid {
			t.Errorf("backends %s: error %v", order, err)
		}
	}
}
