//go:build linux && !client && !image

package testbedcmd

import (
	"os"
	"strings"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/testbed"
)

func TestPendingPodHasNoAddress(t *testing.T) {
	var out strings.Builder
	printPods(&render.Printer{W: &out}, []testbed.PodStatus{{Cluster: "east", Node: "node1", Name: "web", State: "creating"}})
	if got := strings.Fields(out.String()); len(got) < 9 || got[8] != "-" {
		t.Errorf("printed %q, want - for the address", out.String())
	}
}

func TestStatusShowsFaults(t *testing.T) {
	var out strings.Builder
	printFaults(&render.Printer{W: &out}, &testbed.Status{
		Partitions: []testbed.Partition{{A: "east", B: "west", OneWay: true, Loss: 100, Port: testbed.Port{Protocol: "UDP", Number: 7956}, Lost: 3}},
		PathMTUs:   []testbed.PathMTU{{A: "east", B: "west", Size: 1400, Lost: 4}},
		Loss:       testbed.Loss{Percent: 5, Lost: 7},
		Clusters:   []testbed.ClusterStatus{{Name: "east", Nodes: []testbed.NodeStatus{{Name: "node1", ClockOffset: -time.Hour}, {Name: "node2"}}}},
	})
	if want := "\npartition: east -> west loses 100 % of udp/7956 (3 so far)\nMTU: east <-> west loses packets over 1400 bytes (4 so far)\n" +
		"every link loses 5 % (7 so far)\nclock of agent east/node1: offset by -1h0m0s\n"; out.String() != want {
		t.Errorf("got %q", out.String())
	}
}

func TestScenarioEventsAsLines(t *testing.T) {
	var out strings.Builder
	p := &render.Printer{W: &out}
	printScenarioEvent(p, testbed.ScenarioEvent{Line: 7, Step: "kill node west/node2"})
	printScenarioEvent(p, testbed.ScenarioEvent{Line: 7, Step: "within 2s: all is well", Done: true, Took: 1234 * time.Millisecond, Detail: "after 1.23 s"})
	printScenarioEvent(p, testbed.ScenarioEvent{Step: "take everything down", Done: true, Err: os.ErrClosed})
	want := "ok       1.23s     7  within 2s: all is well  after 1.23 s\nFAILED      0s        take everything down\n"
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
}

func TestUnconnectedTestbedPrintsConnectHint(t *testing.T) {
	const join = "clustermesh token create --dir --node east/node1 | clustermesh connect --dir --node west/node1\n"
	for _, unconnected := range []bool{true, false} {
		var out strings.Builder
		printUp(&render.Printer{W: &out}, &testbed.Bed{}, testbed.Options{Clusters: []string{"east", "west"}, Unconnected: unconnected})
		if strings.Contains(clitest.CollapseSpaces(out.String()), join) != unconnected {
			t.Errorf("unconnected %v: got\n%s", unconnected, out.String())
		}
	}
}
