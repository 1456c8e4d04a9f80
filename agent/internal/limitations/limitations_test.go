package limitations

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
)

// want checks that there is one problem with text in it, or none if text is empty.
func want(t *testing.T, what string, got problem.List, text string) {
	t.Helper()
	if (text == "" && len(got) > 0) || (text != "" && (len(got) != 1 || !strings.Contains(got[0].Message(), text))) {
		t.Errorf("%s: got %+v, want %q", what, got, text)
	}
}

func TestClientIPPreserved(t *testing.T) {
	real := table.Peer{Name: "west", RealIPs: identity.RealIPs{CIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/19")}}}
	services := []string{"shop/cart"}
	want(t, "real IPs", ClientIPPreserved([]table.Peer{real}, services), "Service shop/cart")
	want(t, "aliases", ClientIPPreserved([]table.Peer{{Name: "west"}}, services), "")
	want(t, "no such Service", ClientIPPreserved([]table.Peer{real}, nil), "")
}
