//go:build linux && !client && !image

package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/dev/testenv/port"
	"causeway/testbed"
)

func TestTestbedRejectsBadUsage(t *testing.T) {
	none := filepath.Join(t.TempDir(), "none")
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"testbed nonsense", cli.ExitUsage, `unknown command "nonsense"`},
		{"testbed exec east/node1", cli.ExitUsage, "put it after --"},
		{"testbed exec east/node1 --", cli.ExitUsage, "put it after --"},
		{"testbed exec east/node1 ls -l", cli.ExitUsage, "goes after --"},
		{"testbed exec -- ls", cli.ExitUsage, "specify a place"},
		{"testbed exec east -- ls", cli.ExitUsage, "CLUSTER/pod:NAME"},
		{"testbed pod run east/node1 -- ls", cli.ExitUsage, "CLUSTER/NODE and NAME"},
		{"testbed pod run east web -- ls", cli.ExitUsage, "such as east/node1"},
		{"testbed pod run east/node1 web --labels app -- ls", cli.ExitUsage, "KEY=VALUE"},
		{"testbed pod delete web", cli.ExitUsage, "such as east/web"},
		{"testbed kill agent east", cli.ExitUsage, "such as east/node1"},
		{"testbed kill pod east/web", cli.ExitUsage, "agent, kvstore, node, cluster, wireguard, proxy, transit, controller, kubelet, apiserver, controller-manager or scheduler"},
		{"testbed kill cluster west/node1", cli.ExitUsage, "specify a cluster"},
		{"testbed kill wireguard west", cli.ExitUsage, "such as east/node1"},
		{"testbed kill kvstore", cli.ExitUsage, "specify a component and its location"},
		{"testbed start kvstore east/node1", cli.ExitUsage, "specify a cluster"},
		{"testbed partition east", cli.ExitUsage, "two targets"},
		{"testbed partition east west --port 7956", cli.ExitUsage, "such as udp/7956"},
		{"testbed loss", cli.ExitUsage, "percentage of packets"},
		{"testbed loss some", cli.ExitUsage, "invalid percentage"},
		{"testbed mtu east west", cli.ExitUsage, "two targets"},
		{"testbed mtu east west small", cli.ExitUsage, "such as 1400"},
		{"testbed delay east west", cli.ExitUsage, "and an RTT"},
		{"testbed delay east west 80", cli.ExitUsage, "such as 80ms"},
		{"testbed delay east west 80ms --loss some", cli.ExitUsage, "use a percentage"},
		{"testbed delay east west 80ms --rate 10", cli.ExitUsage, "such as 500kbit"},
		{"testbed delay east west 80ms --loss 2 --protocol sctp", cli.ExitUsage, "must be TCP or UDP"},
		{"testbed delay east west 0 --loss 2", cli.ExitUsage, "an RTT above 0"},
		{"testbed delay east west 80ms --loss 2% --protocol udp", cli.ExitFailed, "clustermesh testbed up --dir " + none},
		{"testbed up --rtt 80ms --clusters east", cli.ExitFailed, "at least two clusters"},
		{"testbed scenario mine.txt --loss 2", cli.ExitUsage, "an RTT above 0"},
		{"testbed clock east", cli.ExitUsage, "a clock offset"},
		{"testbed clock east -1h --dir x", cli.ExitUsage, "after any flags"},
		{"testbed clock east later", cli.ExitUsage, "such as +5m or -1h"},
		{"testbed clock east -1h", cli.ExitFailed, "clustermesh testbed up --dir " + none},
		{"testbed flap", cli.ExitUsage, "specify a node"},
		{"testbed flap east", cli.ExitUsage, "such as east/node1"},
		{"testbed scenario", cli.ExitUsage, "specify the scenario"},
		{"testbed scenario no-such-file", cli.ExitFailed, "no-such-file"},
		{"testbed heal", cli.ExitUsage, "two targets"},
		{"testbed serve", cli.ExitUsage, "--name"},
		{"testbed serve --name x --listen nonsense", cli.ExitFailed, "listening on nonsense"},
		{"testbed load --url 10.0.0.1", cli.ExitUsage, "http://"},
		{"testbed status -o xml", cli.ExitUsage, "table, wide, json or yaml"},
		{"testbed status", cli.ExitFailed, "clustermesh testbed up --dir " + none},
		{"testbed exec east/node1 -- ls", cli.ExitFailed, "clustermesh testbed up --dir " + none},
		{"testbed up --clusters East", cli.ExitFailed, "lower case"},
		{"testbed up --nodes 201", cli.ExitFailed, "1 to 200"},
		{"testbed up --underlay ipx", cli.ExitFailed, "must be ipv4 or ipv6"},
		{"testbed up --encryption some", cli.ExitUsage, "is not one of"},
		{"testbed up --encryption west=some", cli.ExitUsage, "is not one of"},
		{"testbed up --encryption north=off", cli.ExitFailed, "the clusters are east, west"},
	} {
		args := strings.Fields(c.args)
		if len(args) > 2 || args[1] == "status" {
			args = append([]string{"testbed", "--dir", none}, args[1:]...)
		}
		got := runCLI(t, nil, args...)
		if got.code != c.code || !strings.Contains(got.err, c.want) || errorLines(got.err) != 1 || got.out != "" {
			t.Errorf("%s: code %d, stdout %q, stderr %q; want %d and %q", c.args, got.code, got.out, got.err, c.code, c.want)
		}
	}
}

func TestTestbedDownWhenNotRunning(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "none")
	if got := runCLI(t, nil, "testbed", "down", "--dir", dir); got.code != cli.ExitOK || !strings.Contains(got.out, "no test-bed in "+dir) {
		t.Errorf("got %+v", got)
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("testbed down created the state directory")
	}
}

func TestTestbedLoadCountsResponsesByBackend(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(testbed.ServedByHeader, "east/web")
	}))
	defer server.Close()
	args := []string{"testbed", "load", "--url", server.URL, "--rate", "1000", "--requests", "20"}
	got := runCLI(t, nil, append(args, "-o", "json")...)
	var r testbed.LoadResult
	if err := json.Unmarshal([]byte(got.out), &r); err != nil || got.code != cli.ExitOK || r.Requests != 20 || r.By["east"] != 20 {
		t.Errorf("%v in %+v", err, got)
	}
	if got := runCLI(t, nil, args...); !strings.Contains(got.out, "20 requests in") || !strings.Contains(got.out, "east         20") {
		t.Errorf("as a table:\n%s", got.out)
	}
	args[slices.Index(args, server.URL)] = "http://" + port.Reserve(t)
	if got := runCLI(t, nil, args...); got.code != cli.ExitFailed || !strings.Contains(got.out, "error: connection refused  20") || got.err != "" {
		t.Errorf("without a server: %+v", got)
	}
}

func TestScenarioCheck(t *testing.T) {
	file := filepath.Join(t.TempDir(), "mine.txt")
	for text, want := range map[string]string{
		"clusters a\nnodes 1\nservice shop on every node\nall is well\n": "mine.txt is valid; steps: 1\n",
		"clusters a\nnodes 1\nservice shop on every node\nall is bad\n":  "error: mine.txt:4: unknown step \"all is bad\"; expected: all is well\n",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := runCLI(t, nil, "testbed", "scenario", "--check", file); got.out+got.err != want {
			t.Errorf("got %+v, want %q", got, want)
		}
	}
}
