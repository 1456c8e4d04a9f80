package datapath_test

import (
	"testing"

	"github.com/cilium/ebpf"

	"causeway/datapath"
)

func TestPinsThatARollbackNeeds(t *testing.T) {
	t.Parallel()
	w := newWorld(t, options{})
	w.openOutside(w.nodePort(), false, w.pod.serveIdentify())

	for name, want := range map[string]uint32{"outside_used": 1, "gateway_used": 0, "redirects_used": 0} {
		var got uint32
		must(t, w.pinned(t, name).Lookup(uint32(0), &got))
		if got != want {
			t.Errorf("%s is %d, want %d", name, got, want)
		}
	}

	for _, masquerade := range []*datapath.Masquerade{nil, {}} {
		w.restart(masquerade)
		want := ebpf.MapSpec{Type: ebpf.Queue, ValueSize: 40, MaxEntries: 1}
		if masquerade != nil {
			want.MaxEntries = 16 * 1024
		}
		if err := want.Compatible(w.pinned(t, "masquerade_queue")); err != nil {
			t.Errorf("with masquerading %v, 0.6.0 would discard the connections: %v", masquerade != nil, err)
		}
	}
}
