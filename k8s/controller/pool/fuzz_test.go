package pool

import (
	"net/netip"
	"strings"
	"testing"
)

func FuzzParse(f *testing.F) {
	f.Add("192.0.2.64/27,192.0.2.10 - 192.0.2.40,2001:db8::/126,198.51.100.1")
	f.Fuzz(func(t *testing.T, text string) {
		p, _ := Parse(strings.Split(text, ","))
		for _, s := range p.spans {
			for _, a := range []netip.Addr{s.first, s.last} {
				if !a.IsGlobalUnicast() || a.Is4In6() || !p.Contains(a) {
					t.Errorf("%q would assign %s", text, a)
				}
			}
		}
	})
}
