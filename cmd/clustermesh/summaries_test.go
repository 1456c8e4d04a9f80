package main

import (
	"bytes"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
)

// onTerminal runs a command whose stdout is a terminal without colors.
func onTerminal(t *testing.T, args ...string) result {
	t.Helper()
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, map[string]string{"NO_COLOR": "1"})
	e.Terminal = true
	code := run(t.Context(), e, args)
	return result{code, clitest.WithoutProgress(out.String()), errs.String()}
}

const connectPreflight = `{"stage":"preflight","peer":"west","check":{"name":"TCP","from":"east","to":"west","outcome":"ok"},"atMs":10}
{"stage":"preflight","peer":"west","check":{"name":"TLS","from":"east","to":"west","outcome":"ok"},"atMs":20}
{"stage":"preflight","peer":"west","check":{"name":"name","from":"east","to":"west","outcome":"skipped"},"atMs":30}
{"stage":"plan","peer":"west","text":"west has ID 2","atMs":40}
{"stage":"plan","peer":"west","text":"10.1.0.0/16 gets an alias","notice":true,"atMs":40}
{"stage":"plan","peer":"west","text":"each gets an etcd user","atMs":40}
{"stage":"join","peer":"west","text":"created a user","atMs":50}
`

func TestConnectPrintsOneLinePerPhase(t *testing.T) {
	const start = `   0.03s  preflight  west is reachable and compatible (2 checks passed, 1 skipped)
   0.04s  plan       west has ID 2
   0.04s  plan       10.1.0.0/16 gets an alias
   0.05s  join       exchanged certificates with west
`
	a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/connect": connectPreflight +
		`{"stage":"verify","peer":"west","check":{"name":"tunnel UDP","from":"east","to":"west","outcome":"ok"},"atMs":900}
{"stage":"done","peer":"west","atMs":1000}`})
	want := start + "   0.90s  verify     traffic flows to and from west (1 check passed)\nconnected with west in 1.0s\n"
	if got := onTerminal(t, "connect", clitest.TokenSecret, "--socket", a.Socket); got != (result{cli.ExitOK, want, ""}) {
		t.Errorf("got %+v, want\n%s", got, want)
	}
	if got := runCLI(t, nil, "connect", clitest.TokenSecret, "--socket", a.Socket); got != (result{cli.ExitOK, want, ""}) {
		t.Errorf("a pipe got %+v, want\n%s", got, want)
	}
	if got := onTerminal(t, "connect", clitest.TokenSecret, "-v", "--socket", a.Socket); !strings.Contains(got.out, "TLS") || !strings.Contains(got.out, "created a user") {
		t.Errorf("--verbose omits events:\n%s", got.out)
	}

	a = clitest.NewFakeAgent(t, map[string]string{"POST /v1/connect": connectPreflight +
		`{"stage":"verify","peer":"west","check":{"name":"tunnel UDP","from":"east","to":"west","outcome":"failed","cause":"open the port"},"atMs":900}
{"stage":"undo","peer":"west","text":"rolling back","atMs":910}
{"stage":"undo","error":"not connected","atMs":920}`})
	got := onTerminal(t, "connect", clitest.TokenSecret, "--socket", a.Socket)
	rest, ok := strings.CutPrefix(got.out, start+"   0.90s  FAILED ")
	if !ok || got.code != cli.ExitFailed || !strings.HasSuffix(rest, "likely cause: open the port\n   0.91s  undo       rolling back\n") {
		t.Errorf("a failure is shown as %+v", got)
	}
}

func TestStatusSummaryAndProblemIDs(t *testing.T) {
	const rest = `"problems":["west is down"],"degraded":["node2 is drained"],"cluster":"east","clusterID":1,"node":"node1","version":"2",
"encryption":{"mode":"all"},"stores":[{"cluster":"east","local":true,"connected":true,"synced":true}],"tables":{"nodes":{"rows":4}},
"peers":[{"name":"north","state":"connected"},{"name":"west","state":"not connected"}]}`
	const verdict = "east/node1: problems\n  - west is down [peer-disconnected]\n  - node2 is drained [node-drained]\n"
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": `{"problemDetails":[{"id":"peer-disconnected","message":"west is down"},
{"id":"node-drained","message":"node2 is drained","degraded":true}],` + rest})
	want := verdict + "\nNext: clustermesh troubleshoot --socket " + a.Socket + `

  Agent       version 2, up never, cluster ID 1
  etcd        synced
  Encryption  all
  Mesh        4 nodes
  Peers       north connected, west not connected

Each [ID] has a section in docs/use/troubleshooting.md.
Add --verbose for details.
`
	if got := onTerminal(t, "status", "--socket", a.Socket); got != (result{cli.ExitFailed, want, ""}) {
		t.Errorf("got %+v, want\n%s", got, want)
	}
	if piped := runCLI(t, nil, "status", "--socket", a.Socket); piped.out != want {
		t.Errorf("a pipe must get the same summary:\n%s", piped.out)
	}

	details := runCLI(t, nil, "status", "--verbose", "--socket", a.Socket)
	if !strings.HasPrefix(details.out, verdict) || !strings.Contains(details.out, "PENDING") {
		t.Errorf("--verbose must have the details:\n%s", details.out)
	}
}
