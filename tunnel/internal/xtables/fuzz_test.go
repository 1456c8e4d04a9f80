package xtables

import (
	"bytes"
	"encoding/binary"
	"testing"

	"golang.org/x/sys/unix"
)

// forwardPolicy returns a table with only a FORWARD chain, whose policy has counted 7 packets.
func forwardPolicy(f family, verdict int32) (info, entries []byte) {
	info = bytes.Repeat([]byte{0xff}, infoLen)
	binary.NativeEndian.PutUint32(info[infoHooks+4*unix.NF_INET_FORWARD:], 0)
	binary.NativeEndian.PutUint32(info[infoPolicies+4*unix.NF_INET_FORWARD:], 0)

	entries = make([]byte, f.length+targetLen)
	binary.NativeEndian.PutUint16(entries[f.targetOffset:], uint16(f.length))
	binary.NativeEndian.PutUint16(entries[f.targetOffset+2:], uint16(len(entries)))
	binary.NativeEndian.PutUint64(entries[f.counters:], 7)
	binary.NativeEndian.PutUint32(entries[f.length+targetVerdict:], uint32(verdict))
	return info, entries
}

// FuzzParse stands for a kernel with another layout, which must not crash the agent.
func FuzzParse(f *testing.F) {
	families := map[bool]family{true: ipv4, false: ipv6}
	for is4, family := range families {
		info, entries := forwardPolicy(family, verdictDrop)
		if filter, err := family.parse(info, entries); err != nil || filter.ForwardDrops != 7 {
			f.Fatalf("a DROP policy is read as %+v, %v", filter, err)
		}
		f.Add(is4, info, entries)

		_, accepts := forwardPolicy(family, verdictAccept)
		f.Add(is4, info, append(accepts, entries...))
	}

	f.Fuzz(func(t *testing.T, is4 bool, info, entries []byte) {
		family := families[is4]
		filter, _ := family.parse(append(info, make([]byte, infoLen)...), entries)
		if len(filter.Accepts)*family.length > len(entries) {
			t.Errorf("%d bytes have %d rules", len(entries), len(filter.Accepts))
		}
		for _, rule := range filter.Accepts {
			if rule.Source.IsValid() && rule.Source.Addr().Is4() != is4 {
				t.Errorf("the source %s is of the other family", rule.Source)
			}
		}
	})
}
