package ciliummaps

import (
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
)

// ctEntry has the layout of Cilium's struct ct_entry.
type ctEntry struct {
	NATAddress                 [16]byte
	Packets, Bytes             uint64
	Lifetime                   uint32
	Flags, ReverseNAT, NATPort uint16
	TxFlags, RxFlags           uint8
	Identity                   uint32
	LastTxReport, LastRxReport uint32
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// pinTable returns a function that adds a client's connection to a new table.
func pinTable(t *testing.T, path string, client netip.Addr) func(server netip.Addr, kind byte, entry ctEntry) {
	keySize := uint32(2*len(client.AsSlice()) + 6)
	m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.LRUHash, KeySize: keySize, ValueSize: 56, MaxEntries: 1 << 16})
	must(t, err)
	t.Cleanup(func() { m.Close() })
	must(t, m.Pin(path))

	return func(server netip.Addr, kind byte, entry ctEntry) {
		must(t, m.Put(slices.Concat(client.AsSlice(), server.AsSlice(), []byte{0, 53, 128, 0, 0, kind}), entry))
	}
}

func TestEnds(t *testing.T) {
	testenv.Root(t)
	dir := t.TempDir()
	must(t, unix.Mount("bpf", dir, "bpf", 0, ""))
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })

	ip := netip.MustParseAddr
	tcp4 := pinTable(t, filepath.Join(dir, "cilium_ct4_global"), ip("10.1.0.5"))
	udp6 := pinTable(t, filepath.Join(dir, "cilium_ct_any6_global"), ip("fd01::5"))
	replied := ctEntry{LastTxReport: 7, LastRxReport: 7}
	unreplied := ctEntry{LastTxReport: 7}
	const frontend = 4

	tcp4(ip("10.3.0.1"), 0, unreplied)
	tcp4(ip("10.96.0.1"), frontend, replied)
	udp6(ip("fd02::1"), incoming, replied)
	want := map[netip.Addr]bool{ip("10.1.0.5"): true, ip("fd01::5"): true, ip("fd02::1"): true}
	for server := ip("10.2.0.1"); len(want) < 2*batchSize; server = server.Next() {
		tcp4(server, 0, replied)
		want[server] = true
	}

	got := map[netip.Addr]bool{}
	must(t, Ends(dir, func(a netip.Addr) { got[a] = true }))
	if !maps.Equal(got, want) {
		t.Errorf("got %d addresses, want %d others", len(got), len(want))
	}
}
