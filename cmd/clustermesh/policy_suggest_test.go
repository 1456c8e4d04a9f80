package main

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/agent/api"
	"causeway/flow"
	"causeway/identity"
)

// suggestMesh has buffered connections from shop/cart to the ports 80 and 443. When
// it is followed, it adds one to port 81 and then calls end.
type suggestMesh struct {
	flow.Observer
	end func(context.Context) error
}

func (suggestMesh) Nodes(context.Context, flow.Scope) ([]flow.NodeState, error) {
	return []flow.NodeState{{Node: "east/e1"}}, nil
}

func (m suggestMesh) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	matcher, err := q.Compile()
	connect := func(ip string, port uint16) {
		r := &flow.Record{
			Time: time.Date(2025, 6, 1, 11, 0, int(port%100), 0, time.UTC), Node: "east/e1", Kind: flow.KindConnection,
			Event: flow.Established, Verdict: flow.Forwarded, Direction: flow.Egress, Protocol: "TCP", Flags: 0x02,
			ReplyFlags: 0x12,
			Source: flow.End{Who: &flow.Who{Cluster: "east", Namespace: "shop", Pod: "cart-0",
				Labels: map[string]string{"app": "cart"}}},
			Destination: flow.End{
				IP: netip.MustParseAddr(ip), Port: port, Identity: identity.World, Who: &flow.Who{Workload: "world"},
			},
		}
		if matcher.Match(r) {
			err = errors.Join(err, yield(flow.Item{Record: r}))
		}
	}
	err = errors.Join(err, yield(flow.Item{Nodes: []flow.NodeState{{Node: "north/", Error: hostileName}}}))
	connect("10.96.0.1", 443)
	connect("192.0.2.1", 80)
	if !q.Follow {
		return err
	}
	connect("192.0.2.1", 81)
	return m.end(ctx)
}

func suggestAgent(t *testing.T) string {
	mux := http.NewServeMux()
	api.HandleObserver(mux, suggestMesh{})
	mux.HandleFunc(api.PathServices, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `[{"service": {"namespace": "default", "name": "kubernetes"},
			"declared": [{"cluster": "east", "clusterIPs": ["10.96.0.1"]}, {"cluster": "west", "clusterIPs": ["192.0.2.1"]}]}]`)
	})
	return serveAgent(t, mux)
}

func TestPolicySuggestFromAgentAndFile(t *testing.T) {
	socket := suggestAgent(t)
	live := cli(t, nil, "policy", "suggest", "-n", "shop", "--socket", socket)
	for _, want := range []string{"kind: CiliumNetworkPolicy", "- 192.0.2.1/32", `port: "80"`, "- kube-apiserver"} {
		if live.code != exitOK || !strings.Contains(live.out, want) {
			t.Errorf("no %q in %+v", want, live)
		}
	}
	const notes = "Suggested for namespace shop in cluster east, " +
		"from the flows of 2025-06-01T11:00:43Z to 2025-06-01T11:01:20Z (37s).\n" +
		`warning: flows of cluster north are missing: x\x1b[2J\u202e\u009b`
	if !strings.HasPrefix(live.err, notes) {
		t.Errorf("stderr: %s", live.err)
	}

	file := filepath.Join(t.TempDir(), "flows.json")
	observed := cli(t, nil, "observe", "--all", "-o", "json", "--socket", socket)
	if err := os.WriteFile(file, []byte(observed.out), 0o600); err != nil {
		t.Fatal(err)
	}
	got := cli(t, nil, "policy", "suggest", "-n", "shop", "-f", file, "--kind", "networkpolicy", "--direction", "egress")
	if !strings.HasPrefix(got.err, notes) || !strings.Contains(got.out, "cidr: 192.0.2.1/32") ||
		strings.Contains(got.out, "Ingress") {
		t.Errorf("from the file: %+v", got)
	}
}

func TestPolicySuggestKeepsAWatchThatEnds(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	for _, c := range []struct {
		duration time.Duration
		end      func(context.Context) error
		early    bool
	}{
		{time.Millisecond, func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }, false},
		{time.Hour, func(context.Context) error { return errors.New("connection reset") }, true},
		{time.Hour, func(ctx context.Context) error { interrupt(); return ctx.Err() }, false},
	} {
		o := suggestOptions{duration: c.duration}
		o.Namespace, o.Cluster, o.Kind = "shop", "east", "NetworkPolicy"
		collector, err := o.observe(ctx, suggestMesh{end: c.end})
		if err != nil {
			t.Fatal(err)
		}
		s, err := collector.Suggest()
		text := string(s.YAML)
		if err != nil || !strings.Contains(text, "port: 443") || !strings.Contains(text, "port: 81") ||
			strings.Contains(text, "the watch ended early: connection reset") != c.early {
			t.Errorf("error %v:\n%s", err, text)
		}
	}
}

func TestPolicySuggestErrors(t *testing.T) {
	socket := suggestAgent(t)
	for args, want := range map[string]result{
		"":                                {exitNotAsked, "", "specify the namespace"},
		"-n Shop/":                        {exitNotAsked, "", "not a DNS label"},
		"-n shop --kind Calico":           {exitNotAsked, "", "want CiliumNetworkPolicy or NetworkPolicy"},
		"-n shop --cluster west":          {exitNotAsked, "", "--cluster needs -f"},
		"-n shop --since 1m --until 5m":   {exitNotAsked, "", "--until is before --since"},
		"-n shop -f - --duration 1m":      {exitNotAsked, "", "duration"},
		"-n shop -f -":                    {exitFailed, "", "stdin:1: invalid character"},
		"-n shop -f /nonexistent/file.gz": {exitFailed, "", "/nonexistent/file.gz"},
		"-n bank":                         {exitFailed, "", "found no flows of pods in namespace bank of cluster east"},
		"-n shop --since 5m":              {exitFailed, "", "found no flows"},
	} {
		got := cli(t, nil, append([]string{"policy", "suggest", "--socket", socket}, strings.Fields(args)...)...)
		if got.code != want.code || got.out != "" || !strings.Contains(got.err, want.err) {
			t.Errorf("%s: got %+v, want %+v", args, got, want)
		}
	}
}
