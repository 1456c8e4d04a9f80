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

func TestScopeFlags(t *testing.T) {
	for args, want := range map[string]string{
		"token create --export b,a --import none": `POST /v1/tokens {"ttl":900,"scope":{"export":["a","b"],"import":[]}}`,
		"token create --export all":               `POST /v1/tokens {"ttl":900}`,
		"token create --export all,":              `POST /v1/tokens {"ttl":900,"scope":{"export":["all"]}}`,
		"peers set-scope west --export all":       `POST /v1/peers/west/scope {"keepImport":true}`,
		"peers set-scope west --import a":         `POST /v1/peers/west/scope {"scope":{"import":["a"]},"keepExport":true}`,

		// Usage errors send nothing.
		"token create --export=":             "",
		"token create --export Shop":         "",
		"token create --export a --export b": "",
		"peers set-scope west":               "",
		"connect TOKEN --to-export a":        "",
	} {
		a := newFakeAgent(t, map[string]string{"POST /v1/tokens": madeToken, "POST /v1/peers/west/scope": "{}"})
		got := cli(t, nil, append(strings.Fields(args), "--socket", a.socket)...)
		asked := strings.TrimSpace(strings.Join(a.asked, "\n"))
		if asked != want || (got.code == exitOK) != (want != "") {
			t.Errorf("%s: %+v, and sent %s, want %s", args, got, asked, want)
		}
	}
}

// The token comes from the cluster of --context if only that one can be dialed.
func TestEachClusterKeepsItsScopeWhenTheTokenIsReversed(t *testing.T) {
	from := newFakeAgent(t, map[string]string{
		"POST /v1/tokens": `{"token":"` + tokenSecret + `","id":"own","transit":["192.0.2.1:7970"]}`,
	})
	to := newFakeAgent(t, map[string]string{
		"POST /v1/tokens": `{"token":"` + tokenSecret + `","id":"tid","dialOnly":true}`, "POST /v1/connect": connectOK,
	})
	var out bytes.Buffer
	e := testEnv(&out, &out, nil)
	err := connector{&e.console}.joinClusters(t.Context(),
		api.NewDialingClient("east", dialTo(from.socket)), api.NewDialingClient("west", dialTo(to.socket)),
		api.ConnectRequest{Scope: scope.Scope{Export: scope.None()}}, scope.Scope{Import: scope.None()},
		time.Minute, formatTable)
	if err != nil {
		t.Fatal(err)
	}
	if sent := fmt.Sprint(from.asked); !strings.Contains(sent, `"scope":{"export":[]}`) {
		t.Errorf("east was sent %s", sent)
	}
	sent := fmt.Sprint(to.asked)
	if strings.Count(sent, `"scope":{"import":[]}`) != 2 || strings.Contains(sent, "export") {
		t.Errorf("west was sent %s", sent)
	}
}

func TestPeerShowsWhatItCanSee(t *testing.T) {
	a := newFakeAgent(t, map[string]string{
		"GET /v1/peers": `[{"name":"west","state":"connected","scope":{"export":["shop"]}}]`,
		"GET /v1/peers/west/visible": `{"namespaces":["shop"],"services":["shop/cart"],"pods":["shop/a","shop/b"],` +
			`"nodes":2,"identities":1}`,
	})
	got := cli(t, nil, "peers", "west", "--socket", a.socket)
	for _, want := range []string{
		"  scope            export shop; import all\n", "west can see 2 nodes, 1 identity, and:\n",
		"  pods             shop/a\n                   shop/b\n  policies         none\n",
	} {
		if !strings.Contains(got.out, want) {
			t.Errorf("peers west prints %+v, want %q", got, want)
		}
	}
}
