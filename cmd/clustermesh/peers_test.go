package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

const peersResponse = `[
{"name":"west","id":2,"state":"connected","why":[],"since":"2025-06-01T11:57:00Z","stateSince":"2025-06-01T11:57:00Z","control":{"ok":true,"detail":"etcd answers"},"gossip":{"ok":true,"detail":"2 of 2 speakers"},
"out":{"ok":true,"known":true,"lastMs":300,"rttMs":0.42,"loss":0,"mtu":1450,"from":"east/node1"},"in":{"ok":true,"known":true,"lastMs":400,"rttMs":0.5,"loss":12.5,"mtu":1450,"from":"west/node1"},
"syncLagMs":400,"clockSkewMs":12,"certExpires":"2025-08-30T12:00:00Z","peerCertExpires":"2025-08-29T12:00:00Z","storeEndpoints":["https://172.29.2.2:2379"],
"endpoints":["172.29.2.11:7958","172.29.2.12:7958"],"nodes":2,"entries":12,"quota":250000,"version":"v1"},
{"name":"far","id":3,"state":"not connected","why":["nothing answers at UDP 4789 of far/node1","no pod can be reached\u001b[31m"],"since":"2025-06-01T11:00:00Z",
"stateSince":"2025-06-01T11:51:00Z",
"control":{"ok":false,"detail":"etcd is away"},"gossip":{"ok":true,"detail":"1 of 1"},"out":{"known":true,"lastMs":-1,"loss":100,"problem":"no echo"},"in":{"known":false,"lastMs":-1},
"syncLagMs":-1,"clockSkewMs":-300000,"certExpires":"2025-08-30T12:00:00Z","peerCertExpires":"0001-01-01T00:00:00Z","storeEndpoints":[],"endpoints":[],"entries":250000,"quota":250000,"excess":7,"refused":2},
{"name":"gone","id":4,"state":"left","why":["gone has disconnected this cluster"],"since":"2025-06-01T11:50:00Z"}]`

func TestPeers(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/peers": peersResponse})
	got := runCLI(t, nil, "peers", "--socket", a.Socket)
	want := `PEER  ID  STATE          CONTROL  GOSSIP  OUT           IN               MTU   SYNC LAG     SINCE
west  2   connected      ok       ok      0.42 ms / 0%  0.50 ms / 12.5%  1450  400ms        3m ago
far   3   not connected  broken   ok      broken        unknown          -     no data yet  9m ago
gone  4   left           -        -       -             -                -     -            10m ago
  far: nothing answers at UDP 4789 of far/node1
  far: no pod can be reached\x1b[31m
  gone: gone has disconnected this cluster
`
	if got != (result{cli.ExitOK, want, ""}) {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
	}
	empty := clitest.NewFakeAgent(t, map[string]string{"GET /v1/peers": "[]"})
	if got := runCLI(t, nil, "peers", "--socket", empty.Socket); got.code != cli.ExitOK || !strings.HasPrefix(got.out, "no peers; to add one") {
		t.Errorf("got %+v", got)
	}
}

func TestOnePeerInDetail(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/peers": peersResponse})
	for name, want := range map[string]string{
		"west": `west (ID 2): connected, added 3m ago
  path             direct
  control plane    ok: etcd answers
  gossip           ok: 2 of 2 speakers
  data path out    ok: RTT 0.42 ms, 0% lost, last probe reply 300ms ago, pod MTU 1450, as east/node1 measures it
  data path in     ok: RTT 0.50 ms, 12.5% lost, last probe reply 400ms ago, pod MTU 1450, as west/node1 measures it
  sync lag         400ms
  clock            12ms ahead
  entries          12 accepted (quota 250000)
  nodes            2
  our certificate  until 2025-08-30 12:00 UTC (in 90d)
  its certificate  until 2025-08-29 12:00 UTC (in 89d)
  etcd             https://172.29.2.2:2379
  peering API      172.29.2.11:7958, 172.29.2.12:7958
  version          v1
`,
		"far": `far (ID 3): not connected for 9m, added 1h0m ago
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
  nodes            0
  our certificate  until 2025-08-30 12:00 UTC (in 90d)
  its certificate  none
  etcd             -
  peering API      -
  version          -
`,
		"gone": "gone (ID 4): left 10m ago\n  - gone has disconnected this cluster\n",
	} {
		if got := runCLI(t, nil, "peers", name, "--socket", a.Socket); got != (result{cli.ExitOK, want, ""}) {
			t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
		}
	}
	for _, args := range [][]string{{"peers", "north"}, {"peers", "north", "--watch"}} {
		if got := runCLI(t, nil, append(args, "--socket", a.Socket)...); got != (result{cli.ExitFailed, "", "error: unknown peer north: the peers are west, far, gone\n"}) {
			t.Errorf("got %+v", got)
		}
	}
}

func TestPeersAsJSONAndWatched(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/peers": peersResponse})
	var peers []api.Peer
	got := runCLI(t, nil, "peers", "-o", "json", "--socket", a.Socket)
	if err := json.Unmarshal([]byte(got.out), &peers); err != nil || len(peers) != 3 || peers[1].Excess != 7 {
		t.Errorf("got %+v, %v", got, err)
	}
	var peer api.Peer
	got = runCLI(t, nil, "peers", "west", "-o", "json", "--socket", a.Socket)
	if err := json.Unmarshal([]byte(got.out), &peer); err != nil || peer.Name != "west" || peer.Out.MTU != 1450 {
		t.Errorf("got %+v, %v", got, err)
	}
	states := clitest.NewFakeAgent(t, map[string]string{"GET /v1/peers": `[{"name":"west","state":"joining"}]` + "\n" + `[{"name":"west","state":"connected"}]` + "\n"})
	got = runCLI(t, nil, "peers", "west", "--watch", "-o", "json", "--socket", states.Socket)
	if strings.Count(got.out, "\n") != 2 || !strings.Contains(got.out, `"joining"`) || !strings.Contains(got.out, `"connected"`) || got.code != cli.ExitFailed {
		t.Errorf("got %+v", got)
	}
}

func TestUnhealthyPeersAreHighlighted(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/peers": peersResponse})
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, nil)
	e.Terminal = true
	run(t.Context(), e, []string{"peers", "--socket", a.Socket})
	for _, want := range []string{render.Red + "not connected" + render.Plain + "  broken", render.Yellow + "left" + render.Plain, "  connected      ok"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("there is no %q in\n%s", want, out.String())
		}
	}
}

func TestDisconnect(t *testing.T) {
	for response, want := range map[string]string{
		`{"cluster":"west","known":true,"told":true,"tookMs":312}`:                                "disconnected from west in 0.31s; the peer was notified\n",
		`{"cluster":"west","known":true,"reason":"no answer from 172.29.2.11:7958","tookMs":900}`: "disconnected from west in 0.90s; the peer could not be notified (no answer from 172.29.2.11:7958) and will find out on its next request\n",
		`{"cluster":"west","known":true,"tookMs":20}`:                                             "disconnected from west in 0.02s; the peer was not notified and will find out on its next request\n",
		`{"cluster":"west"}`: "west is not a peer: nothing to do\n",
	} {
		a := clitest.NewFakeAgent(t, map[string]string{"DELETE /v1/peers/west": response, "POST /v1/peers/west/await-nodes": "{}"})
		if got := runCLI(t, nil, "disconnect", "west", "--force", "--socket", a.Socket); got != (result{cli.ExitOK, want, ""}) || a.Requests[0] != "DELETE /v1/peers/west?force=true " {
			t.Errorf("got %+v, requests %q, want %q", got, a.Requests, want)
		}
		if got := runCLI(t, nil, "disconnect", "west", "-o", "json", "--socket", a.Socket); !strings.Contains(got.out, `"cluster": "west"`) || a.Requests[2] != "DELETE /v1/peers/west " {
			t.Errorf("got %+v, requests %q", got, a.Requests)
		}
	}
	if got := runCLI(t, nil, "disconnect"); got.code != cli.ExitUsage {
		t.Errorf("got %+v", got)
	}
}
