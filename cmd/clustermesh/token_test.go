package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/observe/api"
)

func TestTokenCreatePrintsOnlyTheToken(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/tokens": clitest.FullTokenResponse})
	got := runCLI(t, nil, "token", "create", "--socket", a.Socket)
	if got != (result{cli.ExitOK, clitest.TokenSecret + "\n", ""}) {
		t.Errorf("got %+v", got)
	}
	runCLI(t, nil, "token", "create", "--ttl", "1h", "--introduce", "--socket", a.Socket)
	if strings.Join(a.Requests, "\n") != `POST /v1/tokens {"ttl":900,"isolated":true}`+"\n"+`POST /v1/tokens {"ttl":3600,"isolated":false}` {
		t.Errorf("asked %q", a.Requests)
	}
}

func TestTokenCreatePrintsHintOnTerminal(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/tokens": clitest.FullTokenResponse})
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, nil)
	e.TerminalErr = true
	code := run(t.Context(), e, []string{"token", "create", "--socket", a.Socket})
	until := time.Date(2025, 6, 1, 12, 15, 0, 0, time.UTC).Local().Format(time.TimeOnly)
	want := "To connect to west, run this in the other cluster, with the line below as TOKEN:\n  clustermesh connect TOKEN\nThe token can be used once, and expires at " + until + " (in 15m).\n"
	if code != cli.ExitOK || out.String() != clitest.TokenSecret+"\n" || errs.String() != want {
		t.Errorf("got code %d, stdout %q, stderr\n%s\nwant\n%s", code, out.String(), errs.String(), want)
	}
}

func TestTokenCreateJSONMatchesAPI(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"POST /v1/tokens": clitest.FullTokenResponse})
	var token api.Token
	got := runCLI(t, nil, "token", "create", "-o", "json", "--socket", a.Socket)
	if err := json.Unmarshal([]byte(got.out), &token); err != nil || token.Text != clitest.TokenSecret || token.ID != "5f0c9a17" || got.err != "" {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestTokenListAndDelete(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{
		"GET /v1/tokens": `[
{"id":"5f0c9a17","created":"2025-06-01T11:57:00Z","expires":"2025-06-01T12:12:00Z","node":"node1","state":"open","isolated":true,"for":"far"},
{"id":"77aa0001","created":"2025-06-01T11:00:00Z","expires":"2025-06-01T11:15:00Z","node":"node2","state":"used","usedBy":"east","usedAt":"2025-06-01T11:01:00Z"}]`,
		"DELETE /v1/tokens/5f0c9a17": "",
	})
	got := runCLI(t, nil, "token", "list", "--socket", a.Socket)
	want := `ID        STATE                    CREATED   EXPIRES  BY     USED BY
5f0c9a17  open, isolated, for far  3m ago    in 12m   node1  -
77aa0001  used                     1h0m ago  45m ago  node2  east 59m ago
`
	if got != (result{cli.ExitOK, want, ""}) {
		t.Errorf("got %+v\n%s\nwant\n%s", got, got.out, want)
	}
	got = runCLI(t, nil, "token", "delete", "5f0c9a17", "--socket", a.Socket)
	if got != (result{cli.ExitOK, "token 5f0c9a17 deleted: it can no longer be used to connect\n", ""}) || len(a.Requests) != 1 {
		t.Errorf("got %+v, requests %q", got, a.Requests)
	}
	got = runCLI(t, nil, "token", "delete", "other", "--socket", a.Socket)
	if got != (result{cli.ExitFailed, "", "error: there is no such thing\n"}) {
		t.Errorf("got %+v", got)
	}
}

// A misplaced token must not appear in errors, which may be logged.
func TestTokensAreNotInErrors(t *testing.T) {
	a := clitest.NewFakeAgent(t, nil)
	for _, args := range [][]string{
		{clitest.TokenSecret},
		{"token", clitest.TokenSecret},
		{"token", "list", clitest.TokenSecret},
		{"token", "delete", clitest.TokenSecret},
		{"connect", clitest.TokenSecret, clitest.TokenSecret},
		{"connect", clitest.TokenSecret, "--nonsense"},
		{"connect", clitest.TokenSecret, "--socket", "/does/not/exist"},
		{"connect", clitest.TokenSecret, "--timeout", "0s"},
	} {
		if len(args) < 4 {
			args = append(args, "--socket", a.Socket)
		}
		got := runCLI(t, nil, args...)
		if got.code != cli.ExitUsage || got.out != "" || !strings.HasPrefix(got.err, "error: ") || strings.Contains(got.err, "c2Vj") {
			t.Errorf("%q: got %+v", args, got)
		}
	}
}
