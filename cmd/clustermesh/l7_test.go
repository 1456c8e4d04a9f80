package main

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
)

const l7Response = `{"fallbacks":3,"routes":[
{"port":{"service":{"namespace":"default","name":"shop"},"port":"http","protocol":"TCP","family":4},"number":80,"appProtocol":"http","options":{"algorithm":"round_robin","affinity":"none","weights":[{"cluster":"east","weight":90},{"cluster":"west","weight":10}]}},
{"port":{"service":{"namespace":"default","name":"till"},"port":"80","protocol":"TCP","family":6},"number":80,"options":{"algorithm":"hash","hashHeader":"x-user","affinity":"nearest"}}],
"proxies":[{"pid":42,"version":"a","synced":true,"ports":[
{"route":{"port":{"service":{"namespace":"default","name":"shop"},"port":"http","protocol":"TCP","family":4},"number":80,"options":{"algorithm":"round_robin"}},"frontends":["100.64.64.1:80"],
"backends":[
{"port":{"service":{"namespace":"default","name":"shop"},"port":"http","protocol":"TCP","family":4},"address":"10.1.1.5","number":8080,"cluster":"east","node":"node1","requests":90},
{"port":{"service":{"namespace":"default","name":"shop"},"port":"http","protocol":"TCP","family":4},"address":"10.2.1.5","number":8080,"cluster":"west","node":"node1","requests":10,"failures":5,"unhealthy":true,"reason":"503"},
{"port":{"service":{"namespace":"default","name":"shop"},"port":"http","protocol":"TCP","family":4},"address":"10.2.1.6","number":8080,"cluster":"west","node":"node1","ejected":true,"ejections":1}],
"stats":{"requests":100,"inFlight":2,"retries":1,"codes":{"200":95,"503":5},"clusters":{"east":90,"west":10},"tcp":0,"p50Ms":1.25,"p99Ms":20,"sample":100}}]}]}`

func TestL7List(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/l7": l7Response})
	got := runCLI(t, nil, "l7", "list", "--socket", a.Socket)
	want := `SERVICE            FAMILY  FRONTENDS       PROTOCOL  ALGORITHM              CLUSTERS         BACKENDS            STATUS
default/shop:http  IPv4    100.64.64.1:80  http      round_robin            east=90,west=10  east 1/1, west 0/2  done
default/till:80    IPv6    -               auto      hash of header x-user  nearest          -                   pending
`
	if got.code != cli.ExitOK || got.out != want {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
	}
	a.Responses["GET /v1/l7"] = strings.Replace(l7Response, `"synced":true,`, `"synced":true,"draining":true,`, 1)
	if got := runCLI(t, nil, "l7", "list", "--socket", a.Socket); !strings.Contains(got.out, "no proxy, balanced at L4") {
		t.Errorf("without a proxy in service it lists\n%s", got.out)
	}
}

func TestL7Stats(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/l7": l7Response})
	got := runCLI(t, nil, "l7", "stats", "default/shop", "--socket", a.Socket)
	want := `SERVICE            REQUESTS  IN FLIGHT  RETRIES  P50     P99      TCP  CLUSTERS           CODES
default/shop:http  100       2          1        1.2 ms  20.0 ms  0    east: 90, west: 10  200: 95, 503: 5

SERVICE            BACKEND            NODE        REQUESTS  IN FLIGHT  FAILURES  EJECTIONS  STATE
default/shop:http  10.1.1.5:8080/TCP  east/node1  90        0          0         0          healthy
default/shop:http  10.2.1.5:8080/TCP  west/node1  10        0          5         0          dead: 503
default/shop:http  10.2.1.6:8080/TCP  west/node1  0         0          0         1          suspect: ejected
`
	if got.code != cli.ExitOK || strings.Join(strings.Fields(got.out), " ") != strings.Join(strings.Fields(want), " ") {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
	}
	if got := runCLI(t, nil, "l7", "stats", "default/cart", "--socket", a.Socket); got.code != cli.ExitFailed || !strings.Contains(got.err, "default/cart does not use L7 load balancing") {
		t.Errorf("of another service: %+v", got)
	}
	if got := runCLI(t, nil, "l7", "stats", "-o", "json", "--socket", a.Socket); got.code != cli.ExitOK || !strings.Contains(got.out, `"requests": 100`) {
		t.Errorf("as JSON: %+v", got)
	}
}

func TestL7TapAndUpgrade(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{
		"GET /v1/l7/tap":      `{"time":"2025-06-01T12:00:00Z","service":"default/shop:http","protocol":"http/1.1","client":"default/client","method":"GET","host":"shop","path":"/cart","status":200,"backend":"10.1.1.5:8080","cluster":"east","retries":1,"tookMs":1.5}` + "\n",
		"POST /v1/l7/upgrade": `{"pid":43,"before":42}`,
	})
	got := runCLI(t, nil, "l7", "tap", "default/shop", "--sample", "10", "--socket", a.Socket)
	if want := "default/shop:http  http/1.1  default/client  GET  shop/cart  →  east 10.1.1.5:8080  200  1.5 ms  after 1 retries"; !strings.Contains(got.out, want) {
		t.Errorf("got %q, want %q", got.out, want)
	}
	if got.code != cli.ExitFailed || !strings.Contains(got.err, "the agent at "+a.Socket+" closed the watch") {
		t.Errorf("when the agent ends: code %d, %s", got.code, got.err)
	}
	if got := runCLI(t, nil, "l7", "upgrade", "--socket", a.Socket); got.code != cli.ExitOK || got.out != "started proxy process 43; process 42 is draining its connections\n" {
		t.Errorf("upgrade: %+v", got)
	}
	killed := clitest.NewFakeAgent(t, map[string]string{"POST /v1/l7/upgrade": `{"pid":43,"before":0}`})
	if got := runCLI(t, nil, "l7", "upgrade", "--socket", killed.Socket); got.code != cli.ExitOK || got.out != "started proxy process 43; none was running before\n" {
		t.Errorf("upgrade of a proxy that was killed: %+v", got)
	}
	for args, want := range map[string]string{
		"l7 tap shop/":                       "NAMESPACE/NAME",
		"l7 tap default/shop --sample 0":     "percentage",
		"l7 stats shop/":                     "NAMESPACE/NAME",
		"proxy":                              "--standalone FILE",
		"proxy --agent a --standalone b":     "exactly one",
		"proxy --agent a":                    "--listeners",
		"proxy --standalone b --listeners 2": "cannot be combined",
	} {
		if got := runCLI(t, nil, strings.Fields(args)...); got.code != cli.ExitUsage || !strings.Contains(got.err, want) {
			t.Errorf("%s: code %d, %q; want %q", args, got.code, got.err, want)
		}
	}
}

func TestStatusShowsL7(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": strings.Replace(statusOK, `"tables"`, `"l7":{"services":2,"pid":42,"draining":1,"fallbacks":3},"tables"`, 1)})
	got := runCLI(t, nil, "status", "--verbose", "--socket", a.Socket)
	if want := "  L7: 2 services, proxy PID 42, 1 draining, 3 connections fell back to L4\n"; !strings.Contains(got.out, want) {
		t.Errorf("got\n%s\nwant the line\n%s", got.out, want)
	}
}
