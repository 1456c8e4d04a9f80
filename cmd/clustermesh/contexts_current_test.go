package main

import (
	"bytes"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// A laptop has no agent. Its kubeconfig's current context is east, and every
// context leads to the same fake agent.
type laptop struct {
	agent   *clitest.FakeAgent
	vars    map[string]string
	stdin   string
	reached []string // contexts
}

func newLaptop(t *testing.T) *laptop {
	return &laptop{agent: clitest.NewFakeAgent(t, map[string]string{
		"GET /v1/status": statusOK, "GET /v1/peers": peersResponse, "GET /v1/services": `[]`, "GET /v1/nodes": `[]`,
		"POST /v1/connect": clitest.ConnectOK, "POST /v1/drain": `{}`,
	})}
}

func (l *laptop) run(t *testing.T, line string) result {
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, l.vars)
	e.In = strings.NewReader(l.stdin)
	e.CurrentContext = func(string) string { return "east" }
	e.InCluster = func(_ *cobra.Command, name, _ string) (*api.Client, error) {
		l.reached = slices.Compact(append(l.reached, name))
		return api.NewClient(l.agent.Socket), nil
	}

	// The commands must not read the developer's own kubeconfig.
	t.Setenv("KUBECONFIG", filepath.Join(t.TempDir(), "none"))
	code := run(t.Context(), e, strings.Split(line, " "))
	return result{code, out.String(), errs.String()}
}

const usingEast = "using the current context, east\n"

func TestConnectByTokenInAContext(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(clitest.TokenSecret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ line, variable, want string }{
		{"connect " + clitest.TokenSecret + " --context west", "", "west"},
		{"connect - --context west", "", "west"},
		{"connect --context west", "", "west"},
		{"connect " + file + " --context west", "", "west"},
		{"connect " + clitest.TokenSecret, "north", "north"},
		{"connect " + clitest.TokenSecret, "", "east"},
	} {
		l := newLaptop(t)
		l.vars = map[string]string{cli.ContextEnv: c.variable}
		l.stdin = clitest.TokenSecret + "\n"
		got := l.run(t, c.line)
		if got.code != cli.ExitOK || fmt.Sprint(l.reached) != "["+c.want+"]" || !strings.Contains(fmt.Sprint(l.agent.Requests), clitest.TokenSecret) {
			t.Errorf("%s: got %+v in %v, with requests %q", c.line, got, l.reached, l.agent.Requests)
		}
		if strings.Contains(got.err, usingEast) != (c.want == "east") {
			t.Errorf("%s: stderr is %q", c.line, got.err)
		}
	}
}

func TestConnectRejectsWhatIsNoToken(t *testing.T) {
	for line, want := range map[string]string{
		"connect west":                        "use --to west",
		"connect main.go":                     "no token in main.go",
		"connect --all-contexts":              "two clusters at a time",
		"connect - --context a --context b":   "cannot be combined",
		"connect --destination-context east":  "cannot connect to itself",
		"connect --context a --to-export web": "require --to",
	} {
		l := newLaptop(t)
		if got := l.run(t, line); got.code != cli.ExitUsage || !strings.Contains(got.err, want) || l.agent.Requests != nil {
			t.Errorf("%s: got %+v, with requests %q", line, got, l.agent.Requests)
		}
	}
}

func TestReadingCommandsUseTheCurrentContext(t *testing.T) {
	for _, line := range []string{"status", "status --node node2", "peers", "peers list", "service list", "nodes", "svc"} {
		l := newLaptop(t)
		got := l.run(t, line)
		if got.code != cli.ExitOK || got.err != usingEast || fmt.Sprint(l.reached) != "[east]" || strings.Contains(got.out, "Usage") {
			t.Errorf("%s: got %+v in %v", line, got, l.reached)
		}
	}

	l := newLaptop(t)
	l.vars = map[string]string{api.SocketEnv: l.agent.Socket}
	if got := l.run(t, "status"); got.code != cli.ExitOK || got.err != "" || l.reached != nil {
		t.Errorf("with a local agent: got %+v in %v", got, l.reached)
	}
}

func TestChangesRequireANamedContext(t *testing.T) {
	for _, line := range []string{
		"drain", "disconnect west", "service delete default/shop", "certs rotate", "encryption rotate --wait", "node revoke node3",
		"peers set-path west direct", "l7 upgrade",
	} {
		l := newLaptop(t)
		got := l.run(t, line)
		if got.code != cli.ExitUsage || !strings.Contains(got.err, "add --context east") || l.reached != nil {
			t.Errorf("%s: got %+v in %v", line, got, l.reached)
		}
	}
}

func TestDrainSuggestsAnUndoForTheSameNode(t *testing.T) {
	got := newLaptop(t).run(t, "drain --context west --node node2")
	if !strings.Contains(got.out, "clustermesh drain --undo --context west --node node2\n") {
		t.Errorf("got %+v", got)
	}
}

func TestInstallersRejectAnAmbiguousContext(t *testing.T) {
	for _, c := range []struct {
		line, variable string
		rejected       bool
	}{
		{"uninstall --yes --purge", "west", true},
		{"upgrade", "west", true},
		{"upgrade --context=", "west", true},
		{"rollback", "west", true},
		{"handover", "west", true},
		{"values", "west", true},
		{"values", "east", false},
		{"values --context north", "west", false},
	} {
		l := newLaptop(t)
		l.vars = map[string]string{cli.ContextEnv: c.variable}

		got := l.run(t, c.line)
		if strings.Contains(got.err, "not the kubeconfig's current context") != c.rejected {
			t.Errorf("%s with %s: got %+v", c.line, c.variable, got)
		}
	}
}

func TestCompletionAsksTheContext(t *testing.T) {
	for line, want := range map[string]string{"__complete disconnect --context west ": "[west]", "__complete disconnect ": "[east]"} {
		l := newLaptop(t)
		if got := l.run(t, line); !strings.HasPrefix(got.out, "west\tconnected\n") || fmt.Sprint(l.reached) != want {
			t.Errorf("%s: got %+v in %v", line, got, l.reached)
		}
	}
}

// writeKubeconfig returns a kubeconfig in which east and west are one server.
func writeKubeconfig(t *testing.T, server string) string {
	file := filepath.Join(t.TempDir(), "config")
	err := os.WriteFile(file, []byte(`{"clusters": [{"name": "c", "cluster": {"server": "`+server+`"}}], "current-context": "east",
		"contexts": [{"name": "east", "context": {"cluster": "c"}}, {"name": "west", "context": {"cluster": "c"}}]}`), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	return file
}

func TestUnreachableAPIServerIsNamed(t *testing.T) {
	stopped := httptest.NewServer(nil)
	stopped.Close()

	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, nil)
	e.InCluster = cli.ClusterClient
	code := run(t.Context(), e, []string{"status", "--context", "east", "--kubeconfig", writeKubeconfig(t, stopped.URL)})
	if code != cli.ExitFailed || !strings.Contains(errs.String(), "east: cannot reach the API server "+stopped.URL) {
		t.Errorf("got code %d, %q", code, errs.String())
	}
}
