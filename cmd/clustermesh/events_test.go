package main

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
)

const cartFailedOver = `{"at":"2025-06-01T11:57:00Z","kind":"failover","cluster":"east","service":"shop/cart","to":["east"],
"lost":[{"cluster":"west","why":"unreachable"}]}`

func TestEvents(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/events": `{"events":[
{"at":"2025-06-01T11:57:00Z","kind":"peer-lost","cluster":"east","peer":"west"},` + cartFailedOver + `,
{"at":"2025-06-01T11:58:00Z","kind":"service-down","cluster":"east","service":"bank/db"}],
"missing":[{"node":"west/","error":"it is unreachable"}]}`})
	const want = `AGE  CLUSTER  EVENT
3m   east     west is unreachable
3m   east     shop/cart failed over to east: west is unreachable
`
	for _, name := range []string{"cart", "shop/cart", "svc/cart -n shop", "cart.shop.svc", "-n shop"} {
		got := runCLI(t, nil, append([]string{"events", "--socket", a.Socket}, strings.Fields(name)...)...)
		if got != (result{cli.ExitOK, want, "warning: no events from west: it is unreachable\n"}) {
			t.Errorf("events %s: got %+v, want\n%s", name, got, want)
		}
	}
}

func TestEventsFoldServicesOnATerminal(t *testing.T) {
	events := []string{`{"at":"2025-06-01T11:57:00Z","kind":"peer-lost","cluster":"east","peer":"west"}`}
	for _, name := range []string{"a", "b", "c", "d"} {
		events = append(events, strings.Replace(cartFailedOver, "cart", name, 1))
	}
	events = append(events,
		strings.Replace(cartFailedOver, "unreachable", "not-ready", 1),
		strings.Replace(cartFailedOver, `"cluster":"east"`, `"cluster":"north"`, 1),
		strings.Replace(cartFailedOver, "11:57", "11:59", 1))
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/events": `{"events":[` + strings.Join(events, ",") + `]}`})

	const want = `AGE  CLUSTER  EVENT
3m   east     west is unreachable
3m   east     shop/a failed over to east: west is unreachable. The same for shop/b, shop/c, shop/d
3m   east     shop/cart failed over to east: west has no ready backend
3m   north    shop/cart failed over to east: west is unreachable
1m   east     shop/cart failed over to east: west is unreachable
`
	if got := onTerminal(t, "events", "--socket", a.Socket).out; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if got := runCLI(t, nil, "events", "--socket", a.Socket).out; strings.Count(got, "\n") != 1+len(events) {
		t.Errorf("a pipe must get a line for each event:\n%s", got)
	}
}

func TestStatusLeadsWithOneCause(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": `{"cluster":"east","node":"node1","problems":["a","b"],
"problemDetails":[{"id":"peer-disconnected","cluster":"west","message":"dial tcp: i/o timeout"},
{"id":"node-unreachable","cluster":"west","message":"no probe reply"}],
"peers":[{"name":"west","state":"not connected","stateSince":"2025-06-01T11:57:00Z"}],
"gossip":{"clusters":[{"cluster":"west","state":"unreachable"}]},"services":[` + cartFailedOver + `]}`})
	const lead = "east/node1: problems\n  - west is unreachable, for 3m [peer-disconnected]\n"

	brief := onTerminal(t, "status", "--socket", a.Socket).out
	if !strings.HasPrefix(brief, lead) || strings.Contains(brief, "dial tcp") || !strings.Contains(brief,
		"\n  - shop/cart failed over to east, 3m ago: west is unreachable\n\nNext: clustermesh troubleshoot west --socket ") {
		t.Errorf("on a terminal:\n%s", brief)
	}

	full := runCLI(t, nil, "status", "--verbose", "--socket", a.Socket).out
	if !strings.HasPrefix(full, lead) || !strings.Contains(full, "\n    - dial tcp: i/o timeout [peer-disconnected]\n") {
		t.Errorf("with --verbose:\n%s", full)
	}
}
