package peercmd

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/scope"
	"causeway/observe/api"
)

// One cluster issues the token and the other uses it. It is never printed, and is
// deleted if unused.
func TestJoinClusters(t *testing.T) {
	for _, c := range []struct {
		name, connected, forgotten string
		code                       int
		requested, output          string
	}{
		{"success", clitest.ConnectOK, "{}", cli.ExitOK, "[POST /v1/tokens]", "connected with west"},
		{"a repair", `{"stage":"done","peer":"west","repaired":true}`, "{}", cli.ExitOK, "[POST /v1/tokens DELETE /v1/tokens/tid]", ""},
		{"a connect that fails", `{"stage":"undo","atMs":2,"error":"no packets pass"}`, "{}", cli.ExitFailed, "[POST /v1/tokens DELETE /v1/tokens/tid]", ""},
		{"and a token that is gone", `{"stage":"undo","atMs":2,"error":"no packets pass"}`, "", cli.ExitFailed, "[POST /v1/tokens DELETE /v1/tokens/tid]", ""},
		{"and a token that stays", `{"stage":"undo","atMs":2,"error":"no packets pass"}`, `{"error":"etcd is down"}`, cli.ExitFailed, "[POST /v1/tokens DELETE /v1/tokens/tid]", "failed to delete token tid at west, which expires within 2m"},
	} {
		from := clitest.NewFakeAgent(t, map[string]string{"POST /v1/connect": c.connected})
		responses := map[string]string{"POST /v1/tokens": clitest.TokenResponse}
		if c.forgotten != "" {
			responses["DELETE /v1/tokens/tid"] = c.forgotten
		}
		to := clitest.NewFakeAgent(t, responses)
		var out, errs bytes.Buffer
		e := clitest.NewEnv(&out, &errs, nil)
		at := func(name string, a *clitest.FakeAgent) *api.Client {
			return api.NewDialingClient(name, dialTo(a.Socket))
		}
		err := connector{&e.Console}.joinClusters(t.Context(), at("east", from), at("west", to),
			api.ConnectRequest{Introduce: true}, scope.Scope{}, time.Minute, render.FormatTable)
		if code := cli.ExitCode(t.Context(), err, true); code != c.code || !strings.Contains(out.String()+errs.String(), c.output) {
			t.Errorf("%s: code %d, %v, printed %q and %q", c.name, code, err, out.String(), errs.String())
		}
		if c.output == "" && errs.Len() > 0 {
			t.Errorf("%s: unexpected warning %q", c.name, errs.String())
		}
		if strings.Contains(out.String()+errs.String()+fmt.Sprint(err), clitest.TokenSecret) {
			t.Errorf("%s: the token is shown: %q %q %v", c.name, out.String(), errs.String(), err)
		}
		if !strings.Contains(to.Requests[0], `"isolated":false`) {
			t.Errorf("%s: the token does not introduce: %s", c.name, to.Requests[0])
		}
		var requested []string
		for _, a := range to.Requests {
			words := strings.Fields(a)
			requested = append(requested, words[0]+" "+words[1])
		}
		if fmt.Sprint(requested) != c.requested || len(from.Requests) != 1 || !strings.Contains(from.Requests[0], clitest.TokenSecret) || !strings.Contains(from.Requests[0], `"isolated":false`) {
			t.Errorf("%s: requests %q and %q", c.name, requested, from.Requests)
		}
	}
}

// The token comes from the cluster of --context if only that one can be dialed.
func TestEachClusterKeepsItsScopeWhenTheTokenIsReversed(t *testing.T) {
	from := clitest.NewFakeAgent(t, map[string]string{
		"POST /v1/tokens": `{"token":"` + clitest.TokenSecret + `","id":"own","transit":["192.0.2.1:7970"]}`,
	})
	to := clitest.NewFakeAgent(t, map[string]string{
		"POST /v1/tokens": `{"token":"` + clitest.TokenSecret + `","id":"tid","dialOnly":true}`, "POST /v1/connect": clitest.ConnectOK,
	})
	var out bytes.Buffer
	e := clitest.NewEnv(&out, &out, nil)
	err := connector{&e.Console}.joinClusters(t.Context(),
		api.NewDialingClient("east", dialTo(from.Socket)), api.NewDialingClient("west", dialTo(to.Socket)),
		api.ConnectRequest{Scope: scope.Scope{Export: scope.None()}}, scope.Scope{Import: scope.None()},
		time.Minute, render.FormatTable)
	if err != nil {
		t.Fatal(err)
	}
	if sent := fmt.Sprint(from.Requests); !strings.Contains(sent, `"scope":{"export":[]}`) {
		t.Errorf("east was sent %s", sent)
	}
	sent := fmt.Sprint(to.Requests)
	if strings.Count(sent, `"scope":{"import":[]}`) != 2 || strings.Contains(sent, "export") {
		t.Errorf("west was sent %s", sent)
	}
}

// dialTo connects to a socket.
func dialTo(socket string) func(context.Context) (net.Conn, error) {
	return func(ctx context.Context) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "unix", socket) }
}
