package maglev

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"net/netip"
	"slices"
	"testing"
)

const size = 16381

// group returns n backends with the IDs from first on.
func group(weight uint32, first, n int) Group {
	g := Group{Weight: weight}
	for id := first; id < first+n; id++ {
		address := netip.AddrFrom4([4]byte{10, byte(id >> 16), byte(id >> 8), byte(id)})
		g.Backends = append(g.Backends, Backend{netip.AddrPortFrom(address, 8080), uint32(id)})
	}
	return g
}

func TestEntriesFollowTheWeights(t *testing.T) {
	groups := []Group{group(90, 1, 2), group(10, 101, 30), group(50, 201, 0), group(0, 301, 5)}
	entries := map[uint32]float64{}
	for _, id := range Table(size, groups) {
		entries[id]++
	}
	for _, g := range groups {
		for _, b := range g.Backends {
			if want := size * float64(g.Weight) / 100 / float64(len(g.Backends)); math.Abs(entries[b.ID]-want) > 2 {
				t.Errorf("backend %d has %v entries, want %.1f", b.ID, entries[b.ID], want)
			}
		}
	}
	if table := Table(size, groups[2:]); table != nil {
		t.Errorf("%d entries without a backend that has a weight", len(table))
	}
	if table := Table(251, []Group{group(1, 1, 1000)}); len(table) != 251 || slices.Contains(table, 0) {
		t.Errorf("with more backends than entries: %v", table)
	}
}

// Nodes of different releases must agree, and learn of backends in any order.
func TestTableNeverChanges(t *testing.T) {
	groups := []Group{group(3, 1, 7), group(1, 101, 20)}
	table := Table(size, groups)
	slices.Reverse(groups[1].Backends)
	if !slices.Equal(table, Table(size, groups)) {
		t.Error("the table depends on the order of the backends")
	}
	data, _ := binary.Append(nil, binary.BigEndian, table)
	if sum := crc32.ChecksumIEEE(data); sum != 0x2065081f {
		t.Errorf("the table's checksum is %#x", sum)
	}
}

func TestFewEntriesMoveBetweenOtherBackends(t *testing.T) {
	for _, c := range []struct {
		name          string
		before, after []Group
		gone          func(id uint32) bool
	}{
		{"one of 10", []Group{group(1, 1, 10)}, []Group{group(1, 2, 9)}, func(id uint32) bool { return id == 1 }},
		{"one of 160", []Group{group(1, 1, 160)}, []Group{group(1, 2, 159)}, func(id uint32) bool { return id == 1 }},
		{"one of three clusters", []Group{group(1, 1, 5), group(1, 11, 5), group(1, 21, 5)}, []Group{group(1, 11, 5), group(1, 21, 5)}, func(id uint32) bool { return id < 10 }},
		{"one in a weighted cluster", []Group{group(9, 1, 20), group(1, 101, 5)}, []Group{group(9, 2, 19), group(1, 101, 5)}, func(id uint32) bool { return id == 1 }},
	} {
		before := Table(size, c.before)
		after := Table(size, c.after)
		moved := 0
		for i := range before {
			if before[i] != after[i] && !c.gone(before[i]) {
				moved++
			}
		}
		percent := 100 * float64(moved) / size
		t.Logf("%s: %.2f%% of the entries moved between other backends", c.name, percent)
		if percent > 2 {
			t.Errorf("%s: that is more than 2%%", c.name)
		}
	}
}

func BenchmarkTable(b *testing.B) {
	for _, n := range []int{10, 1000, 10000} {
		groups := []Group{group(1, 1, n)}
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				Table(size, groups)
			}
		})
	}
}
