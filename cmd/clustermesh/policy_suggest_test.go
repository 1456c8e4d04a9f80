package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/observe/api"
)

func suggestAgent(t *testing.T) string {
	mux := http.NewServeMux()
	api.HandleObserver(mux, clitest.FakeObserver{})
	mux.HandleFunc(api.PathServices, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `[{"service": {"namespace": "default", "name": "kubernetes"},
			"declared": [{"cluster": "east", "clusterIPs": ["10.96.0.1"]}, {"cluster": "west", "clusterIPs": ["192.0.2.1"]}]}]`)
	})
	return clitest.ServeAgent(t, mux)
}

func TestPolicySuggestFromAgentAndFile(t *testing.T) {
	socket := suggestAgent(t)
	live := runCLI(t, nil, "policy", "suggest", "-n", "shop", "--socket", socket)
	for _, want := range []string{"kind: CiliumNetworkPolicy", "- 192.0.2.1/32", `port: "80"`, "- kube-apiserver"} {
		if live.code != cli.ExitOK || !strings.Contains(live.out, want) {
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
	observed := runCLI(t, nil, "observe", "--all", "-o", "json", "--socket", socket)
	if err := os.WriteFile(file, []byte(observed.out), 0o600); err != nil {
		t.Fatal(err)
	}
	got := runCLI(t, nil, "policy", "suggest", "-n", "shop", "-f", file, "--kind", "networkpolicy", "--direction", "egress")
	if !strings.HasPrefix(got.err, notes) || !strings.Contains(got.out, "cidr: 192.0.2.1/32") ||
		strings.Contains(got.out, "Ingress") {
		t.Errorf("from the file: %+v", got)
	}
}

func TestPolicySuggestErrors(t *testing.T) {
	socket := suggestAgent(t)
	for args, want := range map[string]result{
		"":                                {cli.ExitUsage, "", "specify the namespace"},
		"-n Shop/":                        {cli.ExitUsage, "", "not a DNS label"},
		"-n shop --kind Calico":           {cli.ExitUsage, "", "want CiliumNetworkPolicy or NetworkPolicy"},
		"-n shop --cluster west":          {cli.ExitUsage, "", "--cluster needs -f"},
		"-n shop --since 1m --until 5m":   {cli.ExitUsage, "", "--until is before --since"},
		"-n shop -f - --duration 1m":      {cli.ExitUsage, "", "duration"},
		"-n shop -f -":                    {cli.ExitFailed, "", "stdin:1: invalid character"},
		"-n shop -f /nonexistent/file.gz": {cli.ExitFailed, "", "/nonexistent/file.gz"},
		"-n bank":                         {cli.ExitFailed, "", "found no flows of pods in namespace bank of cluster east"},
		"-n shop --since 5m":              {cli.ExitFailed, "", "found no flows"},
	} {
		got := runCLI(t, nil, append([]string{"policy", "suggest", "--socket", socket}, strings.Fields(args)...)...)
		if got.code != want.code || got.out != "" || !strings.Contains(got.err, want.err) {
			t.Errorf("%s: got %+v, want %+v", args, got, want)
		}
	}
}
