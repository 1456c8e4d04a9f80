package servicecmd

import (
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/lb"
	"causeway/observe/api"
)

func TestListOnATerminalIsBriefAndSaysWhatIsDown(t *testing.T) {
	frontend := func(ip string, aliased bool, serving api.Serving) api.Frontend {
		f := api.Frontend{Status: api.RowStatus{Kind: "done"}, Serving: &serving,
			Address: netip.MustParseAddr(ip)}
		if aliased {
			f.Real = netip.MustParseAddr("10.96.0.9")
		}
		return f
	}
	service := func(name string, frontends ...api.Frontend) api.Service {
		s := api.Service{Frontends: frontends}
		s.Name = lb.Name{Namespace: "shop", Name: name}
		return s
	}
	served := api.Serving{Clusters: []string{"east"}}
	services := []api.Service{
		service("cart", frontend("10.96.0.1", false, served), frontend("100.105.0.1", true, served)),
		service("headless"),
		service("ledger", frontend("10.96.0.2", false, api.Serving{Clusters: []string{"west"}, Code: lb.CodeFailOpen})),
		service("remote", frontend("100.105.0.3", true, served)),
	}
	listed := func(width int, wide bool) string {
		var out strings.Builder
		printServices(&render.Printer{W: &out, Width: width}, services, wide)
		return out.String()
	}

	terminal := listed(80, false)
	wide := listed(0, true)
	for _, want := range []string{`cart .* done\n`, `ledger .* down\n`, `remote +100.105.0.3`, "wide adds the aliases"} {
		if !regexp.MustCompile(want).MatchString(terminal) {
			t.Errorf("a terminal lacks %s:\n%s", want, terminal)
		}
	}
	if strings.Contains(terminal, "100.105.0.1") {
		t.Errorf("a terminal repeats a Service for its alias:\n%s", terminal)
	}
	if pipe := listed(0, false); strings.Contains(pipe, "100.105.0.1") || !strings.Contains(pipe, "down") {
		t.Errorf("a pipe got:\n%s", pipe)
	}
	if !strings.Contains(wide, "100.105.0.1") || strings.Contains(wide, "down") {
		t.Errorf("-o wide got:\n%s", wide)
	}
}
