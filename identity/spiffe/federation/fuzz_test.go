package federation

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzDeclaration(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`{peers: {west: b.test}, trustDomains: [{name: c.test, url: "https://c.test:8443/b", profile: https_web}]}`,
		`trustDomains: [{name: c.test, url: "https://192.0.2.1", profile: https_spiffe, endpointID: "spiffe://c.test/s"}]`,
	}, func(t *testing.T, text []byte) {
		d, err := Parse(text, "a.test")
		if err != nil {
			return
		}
		names := slices.AppendSeq([]string{"a.test"}, maps.Values(d.Peers))
		for _, domain := range d.TrustDomains {
			names = append(names, domain.Name)
			if domain.URL != "" && !strings.HasPrefix(strings.ToLower(domain.URL), "https://") {
				t.Errorf("accepted the URL %q", domain.URL)
			}
		}
		slices.Sort(names)
		if len(slices.CompactFunc(names, strings.EqualFold)) != len(names) {
			t.Error("a trust domain has two owners")
		}
	})
}
