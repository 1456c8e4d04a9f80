package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/k8s/remote"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// fakePod fakes an agent's pod. It runs this program as pod exec would.
type fakePod struct {
	name, socket string
	version      string // "old" lacks the command
}

func (p fakePod) String() string { return p.name }

func (p fakePod) Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	if p.version == "old" {
		args = []string{"sockets-are-not-handed-on"}
	}
	e := clitest.NewEnv(stdout, stderr, map[string]string{api.SocketEnv: p.socket})
	e.In = stdin
	if code := run(ctx, e, args); code != cli.ExitOK {
		return &remote.ExitError{Code: code}
	}
	return nil
}

// inClusters runs a command line with kubeconfig contexts that lead to these pods.
func inClusters(t *testing.T, pods []fakePod, args ...string) result {
	t.Helper()
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, nil)
	e.InCluster = func(_ *cobra.Command, name, _ string) (*api.Client, error) {
		for _, p := range pods {
			if p.name == name {
				return api.NewDialingClient(name, func(ctx context.Context) (net.Conn, error) { return remote.Dial(ctx, p) }), nil
			}
		}
		return nil, fmt.Errorf("%w in %s", remote.ErrNotInstalled, name)
	}
	code := run(t.Context(), e, args)
	return result{code, out.String(), errs.String()}
}

func TestContextsUsePodExec(t *testing.T) {
	agent := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": statusOK, "POST /v1/drain": `{}`, "GET /v1/services": `[]`})
	east := fakePod{name: "east", socket: agent.Socket}
	west := fakePod{name: "west", socket: agent.Socket}
	here := runCLI(t, nil, "status", "--socket", agent.Socket)

	if got := inClusters(t, []fakePod{east}, "status", "--context", "east"); got != here {
		t.Errorf("through a context: %+v\nwant the local output: %+v", got, here)
	}
	if got := inClusters(t, []fakePod{east, west}, "status", "--context", "east", "--context", "west"); got.out != "east:\n"+here.out+"\nwest:\n"+here.out || got.code != cli.ExitOK {
		t.Errorf("two contexts: %+v", got)
	}
	if got := inClusters(t, []fakePod{east, west}, "drain", "--context", "west"); got.code != cli.ExitUsage || agent.Requests != nil {
		t.Errorf("a drain without a node: %+v, the agent received %q", got, agent.Requests)
	}
	if got := inClusters(t, []fakePod{east, west}, "drain", "--context", "west", "--node", "n1"); got.code != cli.ExitOK || len(agent.Requests) != 1 {
		t.Errorf("a remote change: %+v, the agent received %q", got, agent.Requests)
	}

	got := inClusters(t, []fakePod{east}, "status", "-o", "json", "--context", "east", "--context", "north")
	var all map[string]api.Status
	if err := json.Unmarshal([]byte(got.out), &all); err != nil || len(all) != 1 || all["east"].Node != "node1" {
		t.Errorf("as JSON: %v\n%s", err, got.out)
	}
	if got.code != cli.ExitFailed || got.err != "error: north: no agent found in north\n" {
		t.Errorf("with one that has no agent: code %d, %q", got.code, got.err)
	}
}

func TestAllContextsSkipsUninstalledClusters(t *testing.T) {
	agent := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": statusOK})
	kubeconfig := filepath.Join(t.TempDir(), "config")
	err := os.WriteFile(kubeconfig, []byte(`{"clusters": [{"name": "e", "cluster": {"server": "https://east"}}, {"name": "n", "cluster": {"server": "https://north"}}], "current-context": "east-too",
		"contexts": [{"name": "east", "context": {"cluster": "e"}}, {"name": "east-too", "context": {"cluster": "e"}}, {"name": "north", "context": {"cluster": "n"}}]}`), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	got := inClusters(t, []fakePod{{name: "east-too", socket: agent.Socket}}, "status", "--all-contexts", "--kubeconfig", kubeconfig)
	if got.code != cli.ExitOK || got.err != "skipping north: Causeway is not installed\n" || strings.Count(got.out, "east/node1: ok") != 1 {
		t.Errorf("got %+v", got)
	}
}

func TestInterruptedInOneOfSeveralContexts(t *testing.T) {
	var requested atomic.Int32
	ctx, interrupt := context.WithCancel(t.Context())
	agent := clitest.ServeAgent(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		requested.Add(1)
		interrupt()
		<-r.Context().Done()
	}))
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, nil)
	e.InCluster = func(*cobra.Command, string, string) (*api.Client, error) { return api.NewClient(agent), nil }
	if code := run(ctx, e, []string{"peers", "--context", "east", "--context", "west"}); code != cli.ExitInterrupted || requested.Load() != 1 {
		t.Errorf("code %d, %d agents were asked; %s", code, requested.Load(), errs.String())
	}
}

func TestContextErrors(t *testing.T) {
	for _, c := range []struct {
		pod  fakePod
		args string
		code int
		want string
	}{
		{fakePod{name: "east", version: "old"}, "status --context east", cli.ExitFailed, "there first"},
		{fakePod{name: "east", socket: "/nowhere"}, "status --context east", cli.ExitFailed, "/nowhere"},
		{fakePod{name: "east"}, "status --context east --socket /run/x", cli.ExitUsage, "cannot be combined"},
		{fakePod{name: "east"}, "status --context east --all-contexts", cli.ExitUsage, "mutually exclusive"},
		{fakePod{name: "east"}, "status --watch --context east --context west", cli.ExitUsage, "a single --context"},
		{fakePod{name: "east"}, "version --context east", cli.ExitUsage, "does not query a cluster"},
		{fakePod{name: "east"}, "testbed status --all-contexts", cli.ExitUsage, "does not query a cluster"},
	} {
		got := inClusters(t, []fakePod{c.pod}, strings.Fields(c.args)...)
		if got.code != c.code || !strings.Contains(got.err, c.want) || got.out != "" {
			t.Errorf("%s: got %+v, want %q", c.args, got, c.want)
		}
	}
}
