package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/k8s/cni"

	"github.com/spf13/cobra"
	"go.uber.org/goleak"
)

// Test-beds started by these tests run the test binary as clustermesh.
func TestMain(m *testing.M) {
	if name := filepath.Base(os.Args[0]); name == "clustermesh" || name == cni.Name || name == cni.LoopbackName {
		main()
	}
	goleak.VerifyTestMain(m)
}

// result is a command's exit code and output.
type result struct {
	code     int
	out, err string
}

// runCLI runs a command line in process, with a fixed clock and vars as its environment.
func runCLI(t *testing.T, vars map[string]string, args ...string) result {
	t.Helper()
	var out, errs bytes.Buffer
	code := run(t.Context(), clitest.NewEnv(&out, &errs, vars), args)
	return result{code, out.String(), errs.String()}
}

const statusOK = `{"ok":true,"problems":[],"version":"v1","cluster":"east","clusterID":1,"node":"node1","address":"172.29.1.11",
"podCIDR":"10.1.1.0/24","started":"2025-06-01T11:57:00Z","datapath":{"attach":"tcx","device":"causeway0","podMTU":1450,"drops":3},"kubernetes":{"connected":true,"synced":true,"server":"https://172.29.1.2:6443","version":"v1.34.10"},
"stores":[{"cluster":"east","clusterID":1,"local":true,"endpoints":["https://172.29.1.2:2379"],"connected":true,"synced":true,"entries":12,"heartbeatAgeMs":400},
{"cluster":"west","clusterID":2,"endpoints":["https://172.29.2.2:2379"],"lastError":"dial tcp: refused","refused":1,"reconnects":2,"heartbeatAgeMs":-1}],
"encryption":{"mode":"off"},"bigTCP":{"mode":"off"},"tables":{"nodes":{"rows":4},"addresses":{"rows":20,"pending":1}},
"refusals":[{"cluster":"west","key":"addresses/east/10.1.1.1","reason":"not west's\u001b[31m to say","count":1,"last":"2025-06-01T11:59:00Z"}]}`

func TestStatus(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": statusOK})
	got := runCLI(t, nil, "status", "--verbose", "--socket", a.Socket)
	want := `east/node1: ok
  cluster ID 1, address 172.29.1.11, pod CIDR 10.1.1.0/24
  datapath tcx on causeway0, pod MTU 1450, 3 packets dropped
  encryption off
  BIG TCP off (not configured)
  Kubernetes v1.34.10 at https://172.29.1.2:6443, connected
  version v1, up 3m

ETCD          ENDPOINTS                ENTRIES  REJECTED  RECONNECTS  HEARTBEAT  STATUS
east (local)  https://172.29.1.2:2379  12       0         0           400ms ago  synced
west          https://172.29.2.2:2379  0        1         2           none       unavailable: dial tcp: refused

TABLE      ROWS  PENDING  ERRORS
addresses  20    1        0
nodes      4     0        0

REJECTED FROM  TIMES  LAST    KEY                      REASON
west           1      1m ago  addresses/east/10.1.1.1  not west's\x1b[31m to say
`
	if got.code != cli.ExitOK || got.err != "" || got.out != want {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
	}
}

func TestStatusWithProblemsExitsWith1(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": `{"ok":false,"problems":["store west is away"],
"problemDetails":[{"id":"other","message":"store west is away"}],"cluster":"east","node":"node1"}`})
	got := runCLI(t, nil, "status", "--socket", a.Socket)
	if got.code != cli.ExitFailed || got.err != "" || !strings.Contains(got.out, "east/node1: problems\n  - store west is away [other]\n") {
		t.Errorf("got %+v", got)
	}
}

// lists holds a one-row response and the expected table for each list command.
var lists = []struct {
	args     []string
	path     string
	response string
	table    string
}{
	{[]string{"node", "list"}, "/v1/nodes",
		`[{"cluster":"west","clusterID":2,"name":"node2","address":"172.29.2.12","podCIDRs":["10.2.2.0/24"],"instance":"x","incarnation":1,"sequence":2,"status":{"kind":"error","error":"no route"}}]`,
		"NODE        ADDRESS      PODS         HERE  STATUS\nwest/node2  172.29.2.12  10.2.2.0/24  no    error: no route\n"},
	{[]string{"endpoint", "list"}, "/v1/endpoints",
		`[{"namespace":"default","name":"shop-1","labels":{"app":"shop"},"identity":65792,"address":"10.1.1.5","state":"ready","hostLink":"cw1","status":{"kind":"done"}}]`,
		"ENDPOINT        ADDRESS   IDENTITY  LABELS    LINK  STATE  STATUS\ndefault/shop-1  10.1.1.5  65792     app=shop  cw1   ready  done\n"},
	{[]string{"node", "list"}, "/v1/nodes",
		`[{"cluster":"west","clusterID":2,"name":"node2","address":"2001:db8::12","podCIDRs":["10.2.2.0/24","fd00:10:2:2::/64"],"instance":"x","incarnation":1,"sequence":2,"status":{"kind":"done"}}]`,
		"NODE        ADDRESS       PODS                           HERE  STATUS\nwest/node2  2001:db8::12  10.2.2.0/24, fd00:10:2:2::/64  no    done\n"},
	{[]string{"endpoint", "list"}, "/v1/endpoints",
		`[{"namespace":"default","name":"shop-1","labels":{"app":"shop"},"identity":65792,"address":"10.1.1.5","address6":"fd00:10:1:1::5","state":"ready","hostLink":"cw1","status":{"kind":"done"}}]`,
		"ENDPOINT        ADDRESS                   IDENTITY  LABELS    LINK  STATE  STATUS\ndefault/shop-1  10.1.1.5, fd00:10:1:1::5  65792     app=shop  cw1   ready  done\n"},
	{[]string{"node", "list"}, "/v1/nodes",
		`[{"cluster":"west","clusterID":2,"name":"node2","address":"172.29.2.12","podCIDRs":["10.2.2.0/24"],"instance":"x","incarnation":1,"sequence":2,"status":{"kind":"done"},"lost":"unreachable"}]`,
		"NODE        ADDRESS      PODS         HERE  STATUS\nwest/node2  172.29.2.12  10.2.2.0/24  no    unreachable\n"},
	{[]string{"identity", "list"}, "/v1/identities",
		`[{"cluster":"east","id":65792,"labels":{"app":"shop"}}]`,
		"IDENTITY  CLUSTER  LABELS\n65792     east     app=shop\n"},
	{[]string{"address", "list"}, "/v1/addresses",
		`[{"cluster":"west","clusterID":2,"prefix":"10.2.1.7/32","identity":131328,"node":"node1","nodeAddress":"172.29.2.11","status":{"kind":"pending"}}]`,
		"PREFIX       IDENTITY  NODE        NODE ADDRESS  ENDPOINT  STATUS\n10.2.1.7/32  131328    west/node1  172.29.2.11   -         pending\n"},
	{[]string{"service", "list"}, "/v1/services", serviceResponse,
		"SERVICE       FRONTEND              OWNER  DECLARED BY  AFFINITY  L7       BACKENDS        STATUS\n" +
			"default/shop  100.64.64.1:80/TCP  east   east (global), west  nearest   random  east 1, west 2  pending\n"},
	{[]string{"bpf", "lb", "list"}, "/v1/bpf/lb",
		`[{"address":"100.64.64.1","port":80,"protocol":"TCP","serviceID":1,"service":"default/shop","affinity":"none","quarantined":[],"backends":[{"id":1,"slot":0,"group":"local","address":"10.1.1.5","port":8080,"cluster":"east","node":"node1","endpoint":"default/shop-1"}]}]`,
		"FRONTEND            SERVICE       LEVEL  AFFINITY  GROUP  SLOT  BACKEND            STATE   NODE        ENDPOINT\n" +
			"100.64.64.1:80/TCP  default/shop  L4     none      local  0     10.1.1.5:8080/TCP  active  east/node1  default/shop-1\n"},
	{[]string{"bpf", "address", "list"}, "/v1/bpf/addresses",
		`[{"prefix":"10.1.1.5/32","identity":65792,"labels":"app=shop","node":"node1","cluster":"east","endpoint":"default/shop-1"},
		{"prefix":"10.2.1.5/32","identity":131328,"node":"node1","cluster":"west","tunnel":"172.29.2.11"},{"prefix":"10.2.0.0/16","identity":0,"blackhole":true}]`,
		"PREFIX IDENTITY LABELS NODE ENDPOINT WHERE\n10.1.1.5/32 65792 app=shop east/node1 default/shop-1 this node\n" +
			"10.2.1.5/32 131328 - west/node1 - tunnel to 172.29.2.11\n10.2.0.0/16 unknown - - - nowhere\n"},
	{[]string{"bpf", "drops"}, "/v1/bpf/drops",
		`[{"reason":"identity-spoofed","direction":"ingress","packets":2,"bytes":180}]`,
		"REASON            DIRECTION  PACKETS  BYTES\nidentity-spoofed  ingress    2        180\n"},
}

const bpfLBResponse = `[
{"address":"100.64.64.1","port":80,"protocol":"TCP","serviceID":1,"service":"default/shop","affinity":"none",
"backends":[{"id":1,"slot":0,"group":"local","address":"10.1.1.5","port":8080,"cluster":"east","node":"node1","endpoint":"default/shop-1"}],
"quarantined":[{"id":2,"slot":0,"group":"remote","address":"10.2.1.5","port":8080,"cluster":"west","node":"node1","endpoint":"default/shop-1"}]},
{"address":"100.64.64.2","port":80,"protocol":"TCP","serviceID":2,"service":"default/cart","l7":true,"affinity":"none","failOpen":true,
"backends":[{"id":3,"slot":0,"group":"remote","address":"10.2.1.6","port":8080,"cluster":"west","node":"node1"}],"quarantined":[]},
{"address":"100.64.64.3","port":80,"protocol":"TCP","serviceID":3,"service":"default/till","affinity":"none","backends":[],"quarantined":[]},
{"address":"192.0.2.7","port":80,"protocol":"TCP","outside":true,"sources":"none","serviceID":3,"service":"default/till","affinity":"none","backends":[],"quarantined":[]}]`

// dualStackResponse describes a Service whose only backend has no IPv6 address.
const dualStackResponse = `[{"service":{"namespace":"default","name":"shop"},
"declared":[{"cluster":"east","service":{"namespace":"default","name":"shop"},"global":true,"shared":true}],
"frontends":[
{"address":"100.64.64.1","port":80,"protocol":"TCP","target":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP","family":4},"cluster":"east","affinity":"none","status":{"kind":"done"}},
{"address":"fd00:1::1","port":80,"protocol":"TCP","target":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP","family":6},"cluster":"east","affinity":"none","status":{"kind":"done"}}],
"backends":[
{"port":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP","family":4},"address":"10.1.1.5","number":8080,"cluster":"east","status":{"kind":"done"}}]}]`

const serviceResponse = `[{"service":{"namespace":"default","name":"shop"},
"declared":[{"cluster":"east","service":{"namespace":"default","name":"shop"},"global":true,"shared":true},{"cluster":"west","service":{"namespace":"default","name":"shop"}}],
"frontends":[{"address":"100.64.64.1","port":80,"protocol":"TCP","target":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP"},"cluster":"east","affinity":"none","l7":true,"status":{"kind":"done"}}],
"routes":[{"port":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP"},"number":80,"options":{"algorithm":"random","affinity":"nearest"}}],
"backends":[
{"port":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP"},"address":"10.1.1.5","number":8080,"cluster":"east","status":{"kind":"done"}},
{"port":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP"},"address":"10.2.1.5","number":8080,"cluster":"west","status":{"kind":"pending"}},
{"port":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP"},"address":"10.2.1.6","number":8080,"cluster":"west","status":{"kind":"done"}}]}]`

func TestListsAsTables(t *testing.T) {
	for _, l := range lists {
		t.Run(strings.Join(l.args, " "), func(t *testing.T) {
			a := clitest.NewFakeAgent(t, map[string]string{"GET " + l.path: l.response})
			got := runCLI(t, nil, append(l.args, "--socket", a.Socket)...)
			if got.code != cli.ExitOK || got.err != "" || clitest.CollapseSpaces(got.out) != clitest.CollapseSpaces(l.table) {
				t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, l.table)
			}
		})
	}
}

// nodePortResponse describes a NodePort Service that keeps external traffic on
// the node. One of its two backends is local.
const nodePortResponse = `[{"service":{"namespace":"default","name":"shop"},
	"declared":[{"cluster":"east","clusterID":1,"service":{"namespace":"default","name":"shop"},"clusterIPs":["100.64.64.1"],"ports":[{"protocol":"TCP","port":80,"targetPort":8080,"nodePort":30080}],"externalLocal":true}],
	"frontends":[
		{"address":"172.29.1.11","port":30080,"protocol":"TCP","target":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP","family":4},"cluster":"east","clusterID":1,"affinity":"none","status":{"kind":"done"}},
		{"address":"172.29.1.11","port":30080,"protocol":"TCP","outside":true,"target":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP","family":4,"nodeLocal":true},"cluster":"east","clusterID":1,"affinity":"none","status":{"kind":"done"}},
		{"address":"192.0.2.7","port":80,"protocol":"TCP","outside":true,"sources":"10.0.0.0/8,fd00::/8","target":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP","family":4,"nodeLocal":true},"cluster":"east","clusterID":1,"affinity":"none","status":{"kind":"done"}}],
	"backends":[
		{"port":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP","family":4},"address":"10.1.1.5","number":8080,"cluster":"east","clusterID":1,"node":"node1","local":true,"status":{"kind":"done"}},
		{"port":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP","family":4},"address":"10.1.2.5","number":8080,"cluster":"east","clusterID":1,"node":"node2","local":true,"status":{"kind":"done"}},
		{"port":{"service":{"namespace":"default","name":"shop"},"port":"80","protocol":"TCP","family":4,"nodeLocal":true},"address":"10.1.1.5","number":8080,"cluster":"east","clusterID":1,"node":"node1","local":true,"status":{"kind":"done"}}]}]`

func TestServiceListCountsBackendsPerIPFamily(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/services": dualStackResponse})
	got := runCLI(t, nil, "service", "list", "--socket", a.Socket)
	want := `SERVICE       FRONTEND             OWNER  DECLARED BY    AFFINITY  L7 BACKENDS  STATUS
default/shop  100.64.64.1:80/TCP   east   east (global)  none  -    east 1    done
default/shop  [fd00:1::1]:80/TCP  east   east (global)  none  -    none      done
`
	if got.code != cli.ExitOK || clitest.CollapseSpaces(got.out) != clitest.CollapseSpaces(want) {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
	}
}

func TestServiceListSeparatesExternalTraffic(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/services": nodePortResponse})
	got := runCLI(t, nil, "service", "list", "--socket", a.Socket)
	want := `SERVICE       FRONTEND                            OWNER  DECLARED BY  AFFINITY  L7 BACKENDS  STATUS
default/shop  172.29.1.11:30080/TCP               east   east         none      -  east 2    done
default/shop  172.29.1.11:30080/TCP external  east   east         none      -  east 1    done
default/shop  192.0.2.7:80/TCP external (only 10.0.0.0/8 +1)  east   east         none      -  east 1    done
`
	if got.code != cli.ExitOK || clitest.CollapseSpaces(got.out) != clitest.CollapseSpaces(want) {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
	}
}

func TestBPFLBShowsBackendStates(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/bpf/lb": bpfLBResponse})
	got := runCLI(t, nil, "bpf", "lb", "list", "--socket", a.Socket)
	want := `FRONTEND                         SERVICE       LEVEL  AFFINITY  GROUP   SLOT  BACKEND            STATE               NODE        ENDPOINT
100.64.64.1:80/TCP               default/shop  L4     none      local   0     10.1.1.5:8080/TCP  active              east/node1  default/shop-1
100.64.64.1:80/TCP               default/shop  L4     none      remote  0     10.2.1.5:8080/TCP  quarantined         west/node1  default/shop-1
100.64.64.2:80/TCP               default/cart  L7     none      remote  0     10.2.1.6:8080/TCP  active (fail open)  west/node1  -
100.64.64.3:80/TCP               default/till  L4     none      -       -     none               -                   -           -
192.0.2.7:80/TCP/outside (none)  default/till  L4     none      -       -     none               -                   -           -
`
	if got.code != cli.ExitOK || got.out != want {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want)
	}
}

func TestListJSONAndYAMLMatchAPI(t *testing.T) {
	for _, l := range lists {
		a := clitest.NewFakeAgent(t, map[string]string{"GET " + l.path: l.response})
		args := append(l.args, "--socket", a.Socket, "-o")
		got := runCLI(t, nil, append(args, "json")...)
		for _, name := range topKeys(t, l.response) {
			if !strings.Contains(got.out, fmt.Sprintf("%q:", name)) {
				t.Errorf("%v: -o json has no %q:\n%s", l.args, name, got.out)
			}
		}
		var doc []any
		if err := json.Unmarshal([]byte(got.out), &doc); err != nil || len(doc) != strings.Count(l.table, "\n")-1 {
			t.Errorf("%v: -o json: %v, %d rows", l.args, err, len(doc))
		}
		if yaml := runCLI(t, nil, append(args, "yaml")...); yaml.code != cli.ExitOK || !strings.HasPrefix(yaml.out, "- ") {
			t.Errorf("%v: -o yaml: %+v", l.args, yaml)
		}
	}
}

func topKeys(t *testing.T, response string) (keys []string) {
	t.Helper()
	var rows []map[string]any
	if err := json.Unmarshal([]byte(response), &rows); err != nil {
		t.Fatal(err)
	}
	for k := range rows[0] {
		keys = append(keys, k)
	}
	return keys
}

func TestWatchPrintsEachState(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/identities": "[]\n" + `[{"cluster":"east","id":65792,"labels":{"app":"shop"}}]` + "\n"})
	got := runCLI(t, nil, "identity", "list", "--watch", "-o", "json", "--socket", a.Socket)
	if want := "[]\n" + `[{"cluster":"east","id":65792,"labels":{"app":"shop"}}]` + "\n"; got.out != want {
		t.Errorf("got %q, want %q", got.out, want)
	}
	// The watch ends with an error when the agent disconnects.
	if got.code != cli.ExitFailed || !strings.Contains(got.err, "closed the watch") {
		t.Errorf("got code %d, stderr %q", got.code, got.err)
	}
	got = runCLI(t, nil, "identity", "list", "--watch", "--socket", a.Socket)
	if want := "12:00:00.000\nIDENTITY  CLUSTER  LABELS\n\n12:00:00.000\nIDENTITY  CLUSTER  LABELS\n65792     east     app=shop\n\n"; got.out != want {
		t.Errorf("got %q, want %q", got.out, want)
	}
}

func TestColorOnTerminalsOnly(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET " + lists[0].path: lists[0].response})
	for _, tc := range []struct {
		terminal bool
		noColor  string
		want     bool
	}{{true, "", true}, {true, "1", false}, {false, "", false}} {
		var out, errs bytes.Buffer
		e := clitest.NewEnv(&out, &errs, map[string]string{"NO_COLOR": tc.noColor})
		e.Terminal = tc.terminal
		run(t.Context(), e, []string{"node", "list", "--socket", a.Socket})
		if got := strings.Contains(out.String(), "\x1b["); got != tc.want {
			t.Errorf("terminal %v, NO_COLOR=%q: coloured %v:\n%s", tc.terminal, tc.noColor, got, out.String())
		}
	}
}

// errorLines counts the lines of stderr that precede a suggested command.
func errorLines(stderr string) int {
	stderr, _, _ = strings.Cut(stderr, "Example (more in ")
	stderr, _, _ = strings.Cut(stderr, "Did you mean this?")
	return strings.Count(stderr, "\n")
}

func TestErrorsAreOneLineWithTheirCode(t *testing.T) {
	a := clitest.NewFakeAgent(t, nil)
	for _, tc := range []struct {
		args string
		code int
		err  string
	}{
		{"nonsense", cli.ExitUsage, `unknown command "nonsense"`},
		{"node nonsense", cli.ExitUsage, `unknown command "nonsense" for "clustermesh node"`},
		{"node list extra", cli.ExitUsage, `node list takes no arguments, but got "extra"`},
		{"node list --nonsense", cli.ExitUsage, "unknown flag: --nonsense"},
		{"node list -o xml", cli.ExitUsage, "must be table, wide, json or yaml"},
		{"kvstore", cli.ExitUsage, `"data-dir"`},
		{"service delete shop/", cli.ExitUsage, "NAMESPACE/NAME"},
		{"service delete", cli.ExitUsage, "specify either a name or -f FILE"},
		{"service apply", cli.ExitUsage, "-f FILE"},
		{"service apply -f /does/not/exist", cli.ExitFailed, "no such file"},
		{"node list --socket x --node east/node1", cli.ExitUsage, "mutually exclusive"},
		{"node list --socket /does/not/exist", cli.ExitUsage, "no agent is running at /does/not/exist"},
		{"node list --node east/node1 --dir /does/not", cli.ExitUsage, "no agent is running at /does/not/agent.sock"},
		{"node list --node west/node1", cli.ExitUsage, `no node "west/node1"`},
		{"service delete default/shop --socket " + a.Socket, cli.ExitFailed, "there is no such thing"},
	} {
		got := runCLI(t, nil, strings.Fields(tc.args)...)
		if got.code != tc.code || got.out != "" || !strings.HasPrefix(got.err, "error: ") ||
			errorLines(got.err) != 1 || !strings.Contains(got.err, tc.err) {
			t.Errorf("%s: got %+v, want code %d and %q", tc.args, got, tc.code, tc.err)
		}
	}
}

func TestInterruptedWatchSucceeds(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/nodes": "[]\n"})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var out, errs bytes.Buffer
	if code := run(ctx, clitest.NewEnv(&out, &errs, nil), []string{"node", "list", "--watch", "--socket", a.Socket}); code != cli.ExitOK || errs.String() != "" {
		t.Errorf("got code %d, stderr %q", code, errs.String())
	}
}

func TestEveryCommandHasHelpWithAnExample(t *testing.T) {
	root, _ := newRootCommand(clitest.NewEnv(io.Discard, io.Discard, nil))
	var visit func(*cobra.Command)
	visit = func(c *cobra.Command) {
		if c.Hidden || c.Name() == "help" || c.Name() == "completion" {
			return
		}
		if c.Short == "" || c.Example == "" {
			t.Errorf("%s: needs a Short and an Example", c.CommandPath())
		}
		for _, sub := range c.Commands() {
			visit(sub)
		}
	}
	visit(root)
}

func TestVersionAsCommandAndAsFlag(t *testing.T) {
	command := runCLI(t, nil, "version")
	flag := runCLI(t, nil, "--version")
	if flag != command || !strings.HasPrefix(flag.out, "clustermesh ") {
		t.Errorf("version says %+v, and --version %+v", command, flag)
	}
}

// expectTimeout runs a command until it times out, and expects its error to
// include the agent's last response. LIMIT in want stands for the timeout, which
// grows on each attempt because a busy machine may get no response in time.
func expectTimeout(t *testing.T, want string, command func(limit string) result) (got result) {
	t.Helper()
	for _, limit := range []string{"300ms", "2s", "30s"} {
		got = command(limit)
		if got.code == cli.ExitFailed && strings.Contains(got.err, strings.ReplaceAll(want, "LIMIT", limit)) {
			return got
		}
	}
	t.Errorf("got %+v, want %q", got, want)
	return got
}
