package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/observe/api"
)

func TestConnectShowsProgress(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/connect": clitest.ConnectOK})
	got := runCLI(t, nil, "connect", clitest.TokenSecret, "--introduce", "-v", "--socket", a.Socket)
	want := `   0.01s  ok         east → west    TCP              172.29.2.11:7958/tcp        1.2 ms
   0.02s  skipped    west → east    gossip UDP                                           east does not gossip
   0.03s  plan       west, ID 2, reads what east exports
connected with west in 2.1s
`
	if got != (result{cli.ExitOK, want, ""}) {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
	}
	if fmt.Sprint(a.Requests) != `[POST /v1/connect {"token":"`+clitest.TokenSecret+`","isolated":false}]` {
		t.Errorf("asked %q", a.Requests)
	}
}

func TestConnectPrintsAgentSummary(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/connect": `{"stage":"done","peer":"west","text":"connected with west (ID 2) in 2.1s","atMs":2090}`})
	if got := runCLI(t, nil, "connect", clitest.TokenSecret, "--socket", a.Socket); got != (result{cli.ExitOK, "connected with west (ID 2) in 2.1s\n", ""}) {
		t.Errorf("got %+v", got)
	}
}

func TestConnectFailureNamesCause(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/connect": `{"stage":"verify","peer":"west","atMs":3010,"check":{"name":"tunnel UDP","from":"west","to":"east","target":"172.29.1.11:4789/udp",` +
		`"outcome":"failed","detail":"no echo came back","cause":"UDP 4789 is dropped: open it","tookMs":3000}}
{"stage":"undo","text":"nothing of ` + clitest.TokenSecret + ` is left","atMs":3100}
{"stage":"undo","atMs":3200,"error":"not connected: tunnel UDP (west → east) fails for ` + clitest.TokenSecret + `"}
`})
	got := runCLI(t, nil, "connect", clitest.TokenSecret, "--socket", a.Socket)
	want := `   3.01s  FAILED     west → east    tunnel UDP       172.29.1.11:4789/udp         3.0 s  no echo came back
                    likely cause: UDP 4789 is dropped: open it
   3.10s  undo       nothing of (a token) is left
`
	if got != (result{cli.ExitFailed, want, "error: not connected: tunnel UDP (west → east) fails for (a token)\n"}) {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
	}
}

func TestConnectRejected(t *testing.T) {
	for response, want := range map[string]string{
		`{"stage":"preflight","atMs":2,"error":"the token has expired: make a new one"}`: "the token has expired",
		`{"stage":"join","atMs":2}`:             "stopped in the middle of connecting",
		`{"stage":"done","atMs":2,"error":"x"}`: "error: x",
	} {
		a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/connect": response})
		if got := runCLI(t, nil, "connect", clitest.TokenSecret, "--socket", a.Socket); got.code != cli.ExitFailed || got.out != "" || !strings.Contains(got.err, want) {
			t.Errorf("%s: got %+v", response, got)
		}
	}
	a := clitest.NewFakeAgent(t, nil)
	if got := runCLI(t, nil, "connect", clitest.TokenSecret, "--socket", a.Socket); got != (result{cli.ExitFailed, "", "error: there is no such thing\n"}) {
		t.Errorf("got %+v", got)
	}
}

func TestConnectReadsTheTokenFromStandardInput(t *testing.T) {
	for _, tc := range []struct {
		args     []string
		stdin    string
		terminal bool
		code     int
		err      string
	}{
		{nil, clitest.TokenSecret + "\n", false, cli.ExitOK, ""},
		{nil, "  " + clitest.TokenSecret, false, cli.ExitOK, ""},
		{[]string{"-"}, clitest.TokenSecret + "\r\nand more\n", false, cli.ExitOK, ""},
		{[]string{"-"}, clitest.TokenSecret + "\n", true, cli.ExitOK, "token: "},
		{nil, clitest.TokenSecret + "\n", true, cli.ExitUsage, "error: no token specified: run clustermesh token create in the other cluster"},
		{nil, "", false, cli.ExitUsage, "error: no token on stdin"},
		{[]string{"-"}, "\n" + clitest.TokenSecret, false, cli.ExitUsage, "error: no token on stdin"},
	} {
		a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/connect": clitest.ConnectOK})
		var out, errs bytes.Buffer
		e := clitest.NewEnv(&out, &errs, nil)
		e.In = strings.NewReader(tc.stdin)
		e.TerminalIn = tc.terminal
		code := run(t.Context(), e, append([]string{"connect", "--socket", a.Socket}, tc.args...))
		if code != tc.code || !strings.HasPrefix(errs.String(), tc.err) || strings.Contains(out.String()+errs.String(), clitest.TokenSecret) {
			t.Errorf("%+v: got code %d, stderr %q, stdout\n%s", tc, code, errs.String(), out.String())
		}
		if requested := `[POST /v1/connect {"token":"` + clitest.TokenSecret + `","isolated":true}]`; (code == cli.ExitOK) != (fmt.Sprint(a.Requests) == requested) {
			t.Errorf("%+v: requests %q", tc, a.Requests)
		}
	}
}

func TestConnectJSONHasOneLinePerEvent(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/connect": clitest.ConnectOK})
	got := runCLI(t, nil, "connect", clitest.TokenSecret, "-o", "json", "--socket", a.Socket)
	lines := strings.Split(strings.TrimSpace(got.out), "\n")
	var last api.ConnectEvent
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &last); err != nil || len(lines) != 4 || last.Stage != api.StageDone || got.code != cli.ExitOK {
		t.Errorf("got %+v, %v", got, err)
	}
	if yaml := runCLI(t, nil, "connect", clitest.TokenSecret, "-o", "yaml", "--socket", a.Socket); strings.Count(yaml.out, "---\n") != 4 {
		t.Errorf("got %+v", yaml)
	}
}

// stuckConnect serves a connect that starts and then hangs. ended is closed when
// the client disconnects.
func stuckConnect(t *testing.T) (socket string, begun, ended chan struct{}) {
	begun = make(chan struct{})
	ended = make(chan struct{})
	return clitest.ServeAgent(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(ended)
		_, _ = io.Copy(io.Discard, r.Body)
		io.WriteString(w, `{"stage":"verify","peer":"west","text":"packets are sent","atMs":5}`+"\n")
		w.(http.Flusher).Flush()
		close(begun)
		<-r.Context().Done()
	})), begun, ended
}

func TestConnectInterruptCancelsRequest(t *testing.T) {
	socket, begun, ended := stuckConnect(t)
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-begun; cancel() }()
	var out, errs bytes.Buffer
	code := run(ctx, clitest.NewEnv(&out, &errs, nil), []string{"connect", clitest.TokenSecret, "--socket", socket})
	if code != cli.ExitInterrupted || errs.String() != "error: interrupted; changes are rolled back\n" {
		t.Errorf("got code %d, stderr %q", code, errs.String())
	}
	<-ended
}

func TestConnectTimeout(t *testing.T) {
	var ended chan struct{}
	got := expectTimeout(t, "error: not connected within LIMIT, while waiting for packets to pass in both directions; changes are rolled back\n", func(limit string) result {
		var socket string
		socket, _, ended = stuckConnect(t)
		return runCLI(t, nil, "connect", clitest.TokenSecret, "--timeout", limit, "--socket", socket)
	})
	if !strings.HasPrefix(got.err, "error: not connected") || strings.Count(got.err, "\n") != 1 {
		t.Errorf("got %+v", got)
	}
	if !t.Failed() {
		<-ended
	}
}

func TestConnectInterruptedWhileReadingToken(t *testing.T) {
	never, end := io.Pipe()
	defer end.Close() // or its reader would outlive the test
	a := clitest.NewFakeAgent(t, nil)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, nil)
	e.In = never
	if code := run(ctx, e, []string{"connect", "--socket", a.Socket}); code != cli.ExitInterrupted || len(a.Requests) > 0 || !strings.Contains(errs.String(), "interrupted") {
		t.Errorf("got code %d, stderr %q, requests %q", code, errs.String(), a.Requests)
	}
}
