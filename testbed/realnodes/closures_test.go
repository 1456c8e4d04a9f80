package realnodes

import (
	"fmt"
	"slices"
	"strings"

	"causeway/internal/version"
)

// closingServices has the cluster IPs of closing.yaml's Services.
var closingServices = map[string]string{"ledger": "10.96.0.81", "journal": "10.96.0.82"}

func closingURL(service string) string { return "http://" + closingServices[service] }

func (in installation) applyClosing(b bed) {
	b.apply(in.Name, "closing.yaml", map[string]any{"Cluster": in.Name, "Services": closingServices})
}

// wantClosuresNamed requires one warning of the dry run for each closure, and no other.
func (in installation) wantClosuresNamed(b bed) {
	out := b.run("workstation", "sh", "-c", "clustermesh upgrade --dry-run --context "+in.Name+" 2>&1 >/dev/null")
	b.t.Log(out)

	// TestPaths shows the effects of the closures that name no object.
	want := []string{
		"default/ledger",
		"will reach the nodes' own servers, such as exporters, only over your network",
	}
	if in.chained {
		want = append(want, "VXLAN")
	}

	for line := range strings.Lines(out) {
		if !strings.Contains(line, "with "+version.Number) && !strings.Contains(line, "may close more") {
			continue
		}
		i := slices.IndexFunc(want, func(text string) bool { return strings.Contains(line, text) })
		if i < 0 {
			b.t.Errorf("the dry run in %s names what the upgrade does not close: %s", in.Name, line)
			continue
		}
		want = slices.Delete(want, i, i+1)
	}
	if len(want) > 0 {
		b.t.Errorf("the dry run in %s does not name %q", in.Name, want)
	}
}

// awaitClosures waits until a cluster's version has closed what the dry run names, and nothing else.
func (in installation) awaitClosures(b bed, peer string, runs build) {
	visitor := peer + "/visitor"

	b.awaitServers(visitor, closingURL("journal"), in.Name)
	if runs.version == version.Previous {
		b.awaitServers(visitor, closingURL("ledger"), in.Name)
	} else {
		b.awaitClosed(visitor, closingURL("ledger"))
	}
}

func (b bed) awaitClosed(place, url string) {
	b.eventually("no response at "+url+" from "+place, func() error {
		results, err := b.probe(place, url)
		if err == nil && !strings.HasPrefix(results[0], "failed") {
			return fmt.Errorf("the response is %s", results[0])
		}
		return err
	})
}
