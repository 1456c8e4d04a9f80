package hubble

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	observerpb "github.com/cilium/cilium/api/v1/observer"

	"causeway/internal/dev/testenv"
)

// cli returns a function that runs the real hubble CLI and returns its output.
func cli(t *testing.T) func(args ...string) string {
	program := testenv.HubbleCLI(t)
	return func(args ...string) string {
		t.Helper()
		var stderr bytes.Buffer
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Env = []string{"HOME=" + t.TempDir(), "TZ=UTC"}
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if err != nil || stderr.Len() > 0 {
			t.Fatalf("hubble %q: %v\n%s", args, err, &stderr)
		}
		return string(out)
	}
}

// With --input-file the CLI applies Cilium's own filters, so it checks the
// expectations of TestFilters, and that exported flows can be replayed.
func TestFiltersAgreeWithCilium(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	hubble := cli(t)
	records := traffic()
	newStore(100, records...)
	var export bytes.Buffer
	for _, e := range eventsOf(records...) {
		must(0, json.NewEncoder(&export).Encode(e.Response()))
	}
	file := filepath.Join(t.TempDir(), "flows.json")
	must(0, os.WriteFile(file, export.Bytes(), 0o600))
	for _, test := range filterCases {
		var flows []*flowpb.Flow
		for line := range strings.Lines(hubble("observe", "--input-file", file, "-o", "jsonpb", "--allowlist", "{"+test[0]+"}")) {
			var r observerpb.GetFlowsResponse
			must(0, json.Unmarshal([]byte(line), &r))
			flows = append(flows, r.GetFlow())
		}
		if got := namesOf(flows); !slices.Equal(got, strings.Fields(test[1])) {
			t.Errorf("%s: Cilium matches %v, and we match %s", test[0], got, test[1])
		}
	}
}

func TestOutputFormatsOfTheCLI(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	hubble := cli(t)
	address := start(t, Server{Flows: newStore(100, traffic()...)}.Serve)
	for format, want := range map[string][]string{
		"compact": {
			"03:04:00.000: web/client-1:40000 (ID:65792) -> store/shop-0:8080 (ID:131328) from-endpoint FORWARDED (TCP Flags: SYN)",
			"web/client-1:40000 (ID:65792) <- store/shop-0:8080 (ID:131328) to-endpoint FORWARDED (TCP Flags: SYN, ACK)",
			"policy-verdict:L3-L4 EGRESS ALLOWED BY guard (NetworkPolicy) (TCP Flags: SYN)",
			"policy-verdict:none INGRESS DENIED BY guard (NetworkPolicy) (TCP Flags: SYN)",
			"Policy denied DROPPED (TCP Flags: SYN)",
			"<- store/shop-0:8080 (ID:131328) http-response FORWARDED (HTTP/1.1 200 3ms (GET http://shop/a%20b))",
			"(world) dns-request proxy FORWARDED (DNS Query example.com. A)",
			"TTL exceeded DROPPED (UDP; TTL expired)",
		},
		"dict":   {"SOURCE: store/shop-0:8080 DESTINATION: web/client-1:40000 TYPE: http-response VERDICT: FORWARDED SUMMARY: HTTP/2 403 0ms"},
		"table":  {"web/client-1 store/shop-0 from-endpoint FORWARDED ICMPv4 EchoRequest"},
		"json":   {`{"flow":{"time":"2026-01-02T03:04:00Z","uuid":"` + uuidOf("syn"), `"drop_reason_desc":"TTL_EXCEEDED"`},
		"jsonpb": {`"destination_names":["ns.example.com"]`, `"node_name":"east/node1","time":"2026-01-02T03:04:14Z"}`},
	} {
		out := hubble("observe", "--server", address, "--print-policy-names", "-o", format)
		t.Logf("-o %s:\n%.4000s", format, out)
		for _, text := range want {
			if !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
				t.Errorf("-o %s lacks %s", format, text)
			}
		}
	}
}
