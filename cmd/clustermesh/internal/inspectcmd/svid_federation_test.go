package inspectcmd

import (
	"strings"
	"testing"

	"causeway/observe/api"
)

func TestBundleTextSelectsDomainAndFormat(t *testing.T) {
	all := []api.BundleDocument{
		{TrustDomain: "east.causeway", PEM: "east's PEM", SPIFFE: []byte(`{"keys":[]}`)},
		{TrustDomain: "corp.example", PEM: "corp's PEM"},
	}
	for _, c := range []struct{ domain, as, want string }{
		{"", "pem", "east's PEM"},
		{"", "spiffe", `{"keys":[]}`},
		{"corp.example", "pem", "corp's PEM"},
		{"corp.example", "spiffe", "use --format pem"},
		{"other", "pem", `no bundle for trust domain "other"`},
	} {
		got, err := bundleText(all, c.domain, c.as)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%q as %s: got %q, want %q", c.domain, c.as, got, c.want)
		}
	}
}
