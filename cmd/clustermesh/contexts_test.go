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

	"causeway/agent/api"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/k8s/remote"

	"github.com/spf13/cobra"
)

// podOf is a pod with an agent: it runs this program as the API server's exec does.
type podOf struct {
	name, socket string
	version      string // "old": one without the command
}

func (p podOf) String() string { return p.name }

func (p podOf) Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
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

// inClusters runs a command line where the kubeconfig's contexts lead to these pods.
func inClusters(t *testing.T, pods []podOf, args ...string) result {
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

func TestContextsAreAskedThroughTheirPods(t *testing.T) {
	agent := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": statusOK, "POST /v1/drain": `{}`, "GET /v1/services": `[]`})
	east, west := podOf{name: "east", socket: agent.Socket}, podOf{name: "west", socket: agent.Socket}
	here := runCLI(t, nil, "status", "--socket", agent.Socket)

	if got := inClusters(t, []podOf{east}, "status", "--context", "east"); got != here {
		t.Errorf("from afar: %+v\nwant what the agent's own node says: %+v", got, here)
	}
	if got := inClusters(t, []podOf{east, west}, "status", "--context", "east", "--context", "west"); got.out != "east:\n"+here.out+"\nwest:\n"+here.out || got.code != cli.ExitOK {
		t.Errorf("two contexts: %+v", got)
	}
	if got := inClusters(t, []podOf{east, west}, "drain", "--context", "west"); got.code != cli.ExitOK || len(agent.Requests) != 1 ||
		!strings.Contains(got.err, "an arbitrary node of west") {
		t.Errorf("a change from afar: %+v, the agent was asked %q", got, agent.Requests)
	}

	got := inClusters(t, []podOf{east}, "status", "-o", "json", "--context", "east", "--context", "north")
	var all map[string]api.Status
	if err := json.Unmarshal([]byte(got.out), &all); err != nil || len(all) != 1 || all["east"].Node != "node1" {
		t.Errorf("as JSON: %v\n%s", err, got.out)
	}
	if got.code != cli.ExitFailed || got.err != "error: north: no agent found in north\n" {
		t.Errorf("with one that has no agent: code %d, %q", got.code, got.err)
	}
}

func TestAllContextsAreThoseWithCauseway(t *testing.T) {
	agent := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": statusOK})
	kubeconfig := filepath.Join(t.TempDir(), "config")
	err := os.WriteFile(kubeconfig, []byte(`{"clusters": [{"name": "e", "cluster": {"server": "https://east"}}, {"name": "n", "cluster": {"server": "https://north"}}], "current-context": "east-too",
		"contexts": [{"name": "east", "context": {"cluster": "e"}}, {"name": "east-too", "context": {"cluster": "e"}}, {"name": "north", "context": {"cluster": "n"}}]}`), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	got := inClusters(t, []podOf{{name: "east-too", socket: agent.Socket}}, "status", "--all-contexts", "--kubeconfig", kubeconfig)
	if got.code != cli.ExitOK || got.err != "skipping north: Causeway is not installed\n" || strings.Count(got.out, "east/node1: ok") != 1 {
		t.Errorf("got %+v", got)
	}
}

func TestInterruptedInOneOfSeveralContexts(t *testing.T) {
	var asked atomic.Int32
	ctx, interrupt := context.WithCancel(t.Context())
	agent := clitest.ServeAgent(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		interrupt()
		<-r.Context().Done()
	}))
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, nil)
	e.InCluster = func(*cobra.Command, string, string) (*api.Client, error) { return api.NewClient(agent), nil }
	if code := run(ctx, e, []string{"peers", "--context", "east", "--context", "west"}); code != cli.ExitInterrupted || asked.Load() != 1 {
		t.Errorf("code %d, %d agents were asked; %s", code, asked.Load(), errs.String())
	}
}

func TestContextsThatCannotBeAsked(t *testing.T) {
	for _, c := range []struct {
		pod  podOf
		args string
		code int
		want string
	}{
		{podOf{name: "east", version: "old"}, "status --context east", cli.ExitFailed, "too old for remote queries"},
		{podOf{name: "east", socket: "/nowhere"}, "status --context east", cli.ExitFailed, "/nowhere"},
		{podOf{name: "east"}, "status --context east --socket /run/x", cli.ExitUsage, "cannot be combined"},
		{podOf{name: "east"}, "status --context east --all-contexts", cli.ExitUsage, "mutually exclusive"},
		{podOf{name: "east"}, "status --watch --context east --context west", cli.ExitUsage, "a single --context"},
		{podOf{name: "east"}, "version --context east", cli.ExitUsage, "does not query a cluster"},
		{podOf{name: "east"}, "testbed status --all-contexts", cli.ExitUsage, "does not query a cluster"},
	} {
		got := inClusters(t, []podOf{c.pod}, strings.Fields(c.args)...)
		if got.code != c.code || !strings.Contains(got.err, c.want) || got.out != "" {
			t.Errorf("%s: got %+v, want %q", c.args, got, c.want)
		}
	}
}
