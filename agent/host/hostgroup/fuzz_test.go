package hostgroup

import (
	"net/netip"
	"testing"
)

func FuzzInvitation(f *testing.F) {
	const token = joinTokenPrefix + "vm2.AAAA"
	valid := invitation{GroupID: "a", First: "vm1", Server: netip.MustParseAddr("192.0.2.1")}
	f.Add(valid.appendTo(token))
	f.Add(token + ".e30")
	f.Fuzz(func(t *testing.T, text string) {
		if i, err := parseInvitation(text); err == nil && (i.node != "vm2" || i.appendTo(token) != valid.appendTo(token)) {
			t.Errorf("a mistyped token is accepted as %+v", i)
		}
	})
}
