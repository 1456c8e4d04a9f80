package main

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/cmd/clustermesh/internal/inspectcmd"
	"causeway/observe/api"
)

func TestStatusShowsPeers(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": strings.TrimSuffix(statusOK, "}") + `,"peers":` + peersResponse + "}"})
	got := runCLI(t, nil, "status", "--verbose", "--socket", a.Socket)
	want := `west          https://172.29.2.2:2379  0        1         2           none       unavailable: dial tcp: refused

peer west (ID 2): connected, added 3m ago
  path             direct
  control plane    ok: etcd answers
  gossip           ok: 2 of 2 speakers
  data path out    ok: RTT 0.42 ms, 0% lost, last probe reply 300ms ago, pod MTU 1450, as east/node1 measures it
  data path in     ok: RTT 0.50 ms, 12.5% lost, last probe reply 400ms ago, pod MTU 1450, as west/node1 measures it
  sync lag         400ms
  clock            12ms ahead

peer far (ID 3): not connected for 9m, added 1h0m ago
  - nothing answers at UDP 4789 of far/node1
  - no pod can be reached\x1b[31m
  path             direct
  control plane    broken: etcd is away
  gossip           ok: 1 of 1
  data path out    broken: no echo, no probe reply yet
  data path in     unknown
  sync lag         no data yet
  clock            5m behind
  entries          250000 accepted (quota 250000); 7 ignored over quota; 2 rejected

peer gone (ID 4): left 10m ago
  - gone has disconnected this cluster

TABLE `
	if got.code != cli.ExitOK || !strings.Contains(got.out, want) {
		t.Errorf("got code %d, stdout\n%s\nwant in it\n%s", got.code, got.out, want)
	}
}

// serveStatuses serves the statuses in order, and then repeats the last one.
func serveStatuses(t *testing.T, responses ...string) (socket string) {
	var requested atomic.Int32
	return clitest.ServeAgent(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n := min(int(requested.Add(1)), len(responses)) - 1
		io.WriteString(w, responses[n])
	}))
}

const (
	statusUnhealthy = `{"ok":false,"problems":["store west is away"],"cluster":"east","node":"node1"}`
	statusJoining   = `{"ok":true,"cluster":"east","node":"node1","peers":[{"name":"gone","state":"left"},{"name":"west","state":"joining","why":["no echo yet"]}]}`
	statusHealthy   = `{"ok":true,"cluster":"east","node":"node1","peers":[{"name":"gone","state":"left"},{"name":"west","state":"connected"}]}`
)

func TestStatusWaitsUntilHealthy(t *testing.T) {
	socket := serveStatuses(t, statusUnhealthy, statusJoining, statusHealthy)
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, nil)
	e.TerminalErr = true
	code := run(t.Context(), e, []string{"status", "--wait", "30s", "--socket", socket})
	if code != cli.ExitOK || !strings.HasPrefix(out.String(), "east/node1: ok\n") {
		t.Errorf("got code %d, stdout\n%s", code, out.String())
	}
	lines := strings.Split(errs.String(), "\n")
	if len(lines) != 3 || !strings.HasSuffix(lines[0], "s  not healthy yet: store west is away") || !strings.HasSuffix(lines[1], "s  not healthy yet: peer west is joining: no echo yet") {
		t.Errorf("got stderr\n%s", errs.String())
	}
	if got := runCLI(t, nil, "status", "--wait", "30s", "--socket", serveStatuses(t, statusJoining, statusHealthy)); got.code != cli.ExitOK || got.err != "" {
		t.Errorf("got %+v", got)
	}
}

func TestStatusWaitTimeout(t *testing.T) {
	for response, want := range map[string]string{
		statusUnhealthy: "error: not healthy within LIMIT: store west is away\n",
		statusJoining:   "error: not healthy within LIMIT: peer west is joining: no echo yet\n",
	} {
		got := expectTimeout(t, want, func(limit string) result {
			return runCLI(t, nil, "status", "--wait", limit, "--socket", serveStatuses(t, response))
		})
		if !strings.HasPrefix(got.err, "error: not healthy") || strings.Count(got.err, "\n") != 1 || !strings.HasPrefix(got.out, "east/node1: ") {
			t.Errorf("got %+v", got)
		}
	}
	for _, tc := range []struct {
		args string
		code int
		err  string
	}{
		{"--wait 300ms --socket /does/not/exist", cli.ExitUsage, "no agent is running at /does/not/exist"},
		{"--wait 30s --socket " + clitest.NewFakeAgent(t, nil).Socket, cli.ExitFailed, "there is no such thing"}, // at once
		{"--wait 30s --watch --socket x", cli.ExitUsage, "[wait watch]"},
		{"--wait nonsense", cli.ExitUsage, "invalid duration"},
	} {
		if got := runCLI(t, nil, append([]string{"status"}, strings.Fields(tc.args)...)...); got.code != tc.code || got.out != "" || !strings.Contains(got.err, tc.err) {
			t.Errorf("%s: got %+v", tc.args, got)
		}
	}
}

func TestInterruptedWhileStatusWaits(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	socket := clitest.ServeAgent(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		cancel()
		io.WriteString(w, statusUnhealthy)
	}))
	var out, errs bytes.Buffer
	if code := run(ctx, clitest.NewEnv(&out, &errs, nil), []string{"status", "--wait", "30s", "--socket", socket}); code != cli.ExitInterrupted || out.Len() > 0 || errs.String() != "error: interrupted while waiting\n" {
		t.Errorf("got code %d, stdout %q, stderr %q", code, out.String(), errs.String())
	}
}

func TestStatusListsAPeersProblemOnce(t *testing.T) {
	const problem = `"peer far is not connected: nothing answers at UDP 4789 of far/node1"`
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": `{"problems":[` + problem + `],` +
		`"problemDetails":[{"id":"peer-disconnected","cluster":"far","message":` + problem + `}],"peers":` + peersResponse + "}"})
	got := runCLI(t, nil, "status", "--verbose", "--socket", a.Socket)
	verdict, details, _ := strings.Cut(got.out, "\nNext: ")
	if !strings.Contains(verdict, "far/node1 [peer-disconnected]") || !strings.Contains(details, "peer far (ID 3)") ||
		strings.Contains(details, "nothing answers") {
		t.Errorf("got\n%s", got.out)
	}
}

// systemctl returns before the agent has created its socket.
func TestStatusWaitsForTheAgentsSocket(t *testing.T) {
	e := clitest.NewEnv(io.Discard, io.Discard, nil)
	status := inspectcmd.NewStatusCommand(e)
	if err := status.Flags().Set("wait", "1m"); err != nil {
		t.Fatal(err)
	}
	if socket, err := e.Socket(status); socket != api.DefaultSocket {
		t.Errorf("it waits for %q, %v", socket, err)
	}
}
