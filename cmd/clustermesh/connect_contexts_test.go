package main

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/agent/api"
	"causeway/internal/scope"
)

const madeToken = `{"token":"` + tokenSecret + `","id":"tid","cluster":"west"}`

// TestJoinClusters: a token that nobody sees is made at one and used at the other, and
// one that was not used is made worthless.
func TestJoinClusters(t *testing.T) {
	for _, c := range []struct {
		name, connected, forgotten string
		code                       int
		asked, said                string
	}{
		{"well", connectOK, "{}", exitOK, "[POST /v1/tokens]", "connected with west"},
		{"a connect that fails", `{"stage":"undo","atMs":2,"error":"no packets pass"}`, "{}", exitFailed, "[POST /v1/tokens DELETE /v1/tokens/tid]", ""},
		{"and a token that is gone", `{"stage":"undo","atMs":2,"error":"no packets pass"}`, "", exitFailed, "[POST /v1/tokens DELETE /v1/tokens/tid]", ""},
		{"and one that is gone at an older agent", `{"stage":"undo","atMs":2,"error":"no packets pass"}`, `{"error":"there is no token tid: look"}`, exitFailed, "[POST /v1/tokens DELETE /v1/tokens/tid]", ""},
		{"and a token that stays", `{"stage":"undo","atMs":2,"error":"no packets pass"}`, `{"error":"etcd is down"}`, exitFailed, "[POST /v1/tokens DELETE /v1/tokens/tid]", "failed to delete token tid at west, which expires within 2m"},
	} {
		from := newFakeAgent(t, map[string]string{"POST /v1/connect": c.connected})
		answers := map[string]string{"POST /v1/tokens": madeToken}
		if c.forgotten != "" {
			answers["DELETE /v1/tokens/tid"] = c.forgotten
		}
		to := newFakeAgent(t, answers)
		var out, errs bytes.Buffer
		e := testEnv(&out, &errs, nil)
		at := func(name string, a *fakeAgent) *api.Client {
			return api.NewDialingClient(name, dialTo(a.socket))
		}
		err := connector{&e.console}.joinClusters(t.Context(), at("east", from), at("west", to),
			api.ConnectRequest{Isolated: true}, scope.Scope{}, time.Minute, formatTable)
		if code := exitCode(t.Context(), err, true); code != c.code || !strings.Contains(out.String()+errs.String(), c.said) {
			t.Errorf("%s: code %d, %v, said %q and %q", c.name, code, err, out.String(), errs.String())
		}
		if c.said == "" && errs.Len() > 0 {
			t.Errorf("%s: unexpected warning %q", c.name, errs.String())
		}
		if strings.Contains(out.String()+errs.String()+fmt.Sprint(err), tokenSecret) {
			t.Errorf("%s: the token is shown: %q %q %v", c.name, out.String(), errs.String(), err)
		}
		var asked []string
		for _, a := range to.asked {
			words := strings.Fields(a)
			asked = append(asked, words[0]+" "+words[1])
		}
		if fmt.Sprint(asked) != c.asked || len(from.asked) != 1 || !strings.Contains(from.asked[0], tokenSecret) || !strings.Contains(from.asked[0], `"isolated":true`) {
			t.Errorf("%s: asked %q and %q", c.name, asked, from.asked)
		}
	}
}
