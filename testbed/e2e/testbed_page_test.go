package e2e

import (
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
)

var testbedPageOutcomes = []trialOutcome{
	{command: "peers --node east/node1", prints: `west +2 +connected`},
	{command: "--wait 30s", prints: `west/node1: ok`},
	{command: "east/node1 -f shop.yaml", prints: ` at 100\.64\.72\.74\n`},
	{command: "curl -s http://100.64.72.74/", prints: `"servedBy":"\w+/shop-1"`},
	{command: "--requests 100", prints: `(?s) 0 failed.*\neast .*\nwest `},
	{command: "--protocol grpc --requests 1000", prints: `(?s) 0 failed.*\neast .*\nwest `},
	{command: "l7 list --node east/node2", prints: `east 1/1, west 1/1`},
	{command: "l7 stats default/shop --node east/node2", prints: `east: \d+, west: \d+`},
	{command: "l7 upgrade --node east/node2", prints: `started proxy process \d+`},
	{command: "udp portrange 51871-51872", prints: `\.5187[12]: UDP`},
	{command: "udp port 4789", prints: `VXLAN.* vni 6\n`},
	{command: "identity list --node east/node1", prints: `east +app=client`},
	{command: "status --node east/node1", prints: `east/node1: ok`},
	{command: "service list --node east/node1 --watch", prints: `default/shop .* east 1, west 1`},
	{command: "bpf lb list --node east/node1", prints: `remote .* west/node2`},
	{command: "members --node east/node1 --watch", prints: `west/node2 .* alive`},
	{command: "kill wireguard east/node2", prints: `^$|uses kernel WireGuard`, mayFail: true},
	{command: "peers west --node east/node1", prints: `(?s)not connected.*UDP port 51871`},
	{command: "troubleshoot west --node east/node1", prints: `FAILED +WireGuard UDP`, mayFail: true},
	{command: "certs --node east/node1", prints: `peer west .* expired`, mayFail: true},
	{command: "| clustermesh connect --node east/node1", prints: `connected with west`},
	{command: "peers --node west/node1", prints: `east +1 +left`},
	{command: "testbed down", prints: `nothing is left`},
}

var kubernetesTestbedPageOutcomes = []trialOutcome{
	{command: "http://shop/hostname", prints: `shop-\w+-\w+`},
	{command: "get pods -o wide --watch", prints: `shop-\S+ +1/1 +Running`},
	{command: "clusterset.local/hostname", prints: `books-\w+-\w+`},
}

// Each command of the walkthrough in docs/develop/testbed.md is typed into a shell, in order.
func TestTestbedPage(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "curl")
	t.Parallel()
	plain, _ := testbedPage(t)
	newReader(t).follow(plain, testbedPageOutcomes)
}

func TestKubernetesTestbedPage(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	reserveKubernetes(t, 2, 2)
	_, kubernetes := testbedPage(t)
	newReader(t).follow(kubernetes, kubernetesTestbedPageOutcomes)
}

// testbedPage returns the commands of the walkthrough's two parts, each of which starts a
// test-bed.
func testbedPage(t *testing.T) (plain, kubernetes []string) {
	t.Helper()
	_, walkthrough, _ := strings.Cut(readPage(t, "../../docs/develop/testbed.md"), "\n## Walkthrough\n")
	walkthrough, _, _ = strings.Cut(walkthrough, "\n## ")
	for _, command := range commandsIn(t, walkthrough) {
		switch {
		case command == "go build -o /usr/local/bin/ ./cmd/clustermesh", command == "go tool task kubernetes":
			// All tests share these binaries.
		case strings.HasPrefix(command, "clustermesh testbed scenario "):
			// A busy machine misses its bounds. TestScenarios runs it with slack.
			plain = append(plain, command+" --check")
		default:
			plain = append(plain, command)
		}
	}
	i := slices.Index(plain, "clustermesh testbed up --kubernetes")
	if i < 0 {
		t.Fatal("the page brings up no Kubernetes")
	}
	return plain[:i], plain[i:]
}
