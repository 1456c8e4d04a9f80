package testbed

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// setupLines is a three-line setup.
const setupLines = "clusters east west\nnodes 2\nservice shop on every node\n"

func mustParse(t *testing.T, steps string, soak bool) *Scenario {
	t.Helper()
	s, err := ParseScenario("x.txt", []byte(setupLines+steps), soak)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestParseScenario(t *testing.T) {
	s := mustParse(t, `
# Comments and blank lines are nothing.
kill node west/node2     # and neither is this
within 2s: no backend of west/node2 in any kernel ; node west/node2 is dead or suspect in every view of east
some node says "one; two # three"
`, false)
	if s.Setup != (Setup{Clusters: "east west", Nodes: 2, Service: "shop"}) || len(s.steps) != 3 {
		t.Fatalf("%+v", s)
	}
	kill := s.steps[0]
	expect := s.steps[1]
	said := s.steps[2]
	if kill.line != 6 || kill.text != "kill node west/node2" || kill.mode != doing || !kill.action.fault {
		t.Errorf("%+v", kill)
	}
	if expect.line != 7 || expect.mode != within || expect.duration != 2*time.Second || len(expect.conditions) != 2 ||
		expect.conditions[0].needs != readMaps || expect.conditions[1].needs != readViews {
		t.Errorf("%+v", expect)
	}
	if said.mode != now || len(said.conditions) != 1 || said.conditions[0].needs != readStatus {
		t.Errorf("%+v", said)
	}
}

func TestSoakTakesTheLongerDuration(t *testing.T) {
	for soak, want := range map[bool]time.Duration{false: 15 * time.Second, true: 10 * time.Minute} {
		st := mustParse(t, "for 15s, or 10m in a soak: all is well\n", soak).steps[0]
		if st.duration != want || st.text != "for 15s, or 10m in a soak: all is well" {
			t.Errorf("soak %v: %v of %q", soak, st.duration, st.text)
		}
	}
}

// Invalid input is rejected with its line and the expected syntax.
func TestScenarioIsStrict(t *testing.T) {
	for steps, want := range map[string]string{
		"kil node west/node2":                                        `no step begins with "kil"`,
		"kill west/node2":                                            "expected: kill KIND PLACE",
		"kill pod west/web":                                          "agent, kvstore, node, cluster, wireguard, proxy, transit, controller, kubelet, apiserver, controller-manager or scheduler",
		"kill node west":                                             "such as east/node1",
		"kill node west/node3":                                       "node1 to node2",
		"kill cluster south":                                         "it has east west",
		"kill node west/node2 now":                                   "unknown step",
		"partition east west":                                        "partition PLACE from PLACE",
		"partition east from east":                                   "are the same",
		"partition east from west/nodex":                             `no node "nodex"`,
		"block 7956 between east and west":                           "such as udp/7956",
		"lose 5 of packets everywhere":                               "like 5%",
		"lose 500% of packets everywhere":                            "at most 100",
		"traffic 50 from every cluster":                              "like 5/s",
		"traffic 50/s from south":                                    `no cluster "south"`,
		"mtu east west":                                              "mtu PLACE PLACE SIZE",
		"start wireguard west/node1":                                 "started by the node's agent",
		"mtu east west small":                                        "such as 1400",
		"mtu east west 20":                                           "68 to 65535",
		"mtu east east 1400":                                         "are the same",
		"mtu east south 1400":                                        `no cluster "south"`,
		"clock east":                                                 "clock PLACE OFFSET",
		"clock east soon":                                            "such as +5m",
		"clock south +5m":                                            `no cluster "south"`,
		"clock east/kvstore +5m":                                     "no node",
		"flap west/node1 down 0s up 1s for 1s":                       "invalid duration",
		"run server Shop on west/node1":                              "lower case",
		"delete server shop":                                         "CLUSTER/NAME",
		"churn servers in west every now and then":                   "churn servers in CLUSTER every DURATION",
		"wait a while":                                               "wait DURATION",
		"within 2: all is well":                                      "invalid duration",
		"within 2s, all is well":                                     `no step begins with "within"`,
		"within 2s: all is fine":                                     "expected: all is well",
		"within 2s:":                                                 `no step begins with "within"`,
		"within 2s: all is well;":                                    "missing",
		"within 2s: no request failed":                               "after: stop traffic",
		"for 2s, or long in a soak: all is well":                     "invalid duration",
		"node west/node1 is sleepy in every view":                    "alive, agent-down, suspect, dead, left",
		"cluster west is dead in every view":                         "reachable, unreachable",
		"node west/node1 is dead or":                                 "unknown step",
		"few backends in every kernel":                               "invalid number of backends",
		"9 backends in some kernels":                                 "N backends in every kernel",
		"some node says UDP":                                         "double quotes",
		`some node says "UDP`:                                        "unterminated string",
		"up to here":                                                 "from here on",
		"from here on: all is well\nup to here\nup to here":          "from here on",
		"from here on: all is well\nclusters a b":                    "precede all steps",
		"requests failed only within moments after a fault":          "invalid duration",
		"server west/shop-node1 answered requests from west/client":  "no cluster",
		"no transitions but of east or west in any view":             "unknown step",
		"every backend of west/pod:client in every kernel of nobody": "no node",
	} {
		_, err := ParseScenario("x.txt", []byte(setupLines+steps), false)
		if err == nil || !strings.Contains(err.Error(), want) || !regexp.MustCompile(`^x\.txt:[4-6]: `).MatchString(err.Error()) {
			t.Errorf("%q: %v, want %q", steps, err, want)
		}
	}
	for text, want := range map[string]string{
		"":                           "the test-bed is not described",
		"clusters east":              "the test-bed is not described",
		"nodes 2\nall is well":       "x.txt:2: the test-bed is not described",
		"nodes many":                 "for example: nodes 3",
		"clusters":                   "for example: clusters east west",
		"service shop everywhere":    "service NAME on every node",
		"service Shop on every node": "lower case",
		"clusters east east\nnodes 1\nservice shop on every node":   "named twice",
		"clusters east\nnodes 1000\nservice shop on every node":     "1 to 200",
		"clusters Upper\nnodes 1\nservice shop on every node\nheal": "x.txt:4",
	} {
		if _, err := ParseScenario("x.txt", []byte(text), false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

// All scenario files parse, with and without soak.
func TestScenarioFilesAreValid(t *testing.T) {
	files, err := filepath.Glob("testdata/scenarios/*.txt")
	if err != nil || len(files) < 10 {
		t.Fatalf("%d files, %v", len(files), err)
	}
	for _, file := range files {
		for _, soak := range []bool{false, true} {
			if _, err := ReadScenario(file, soak); err != nil {
				t.Error(err)
			}
		}
	}
}

// The documentation covers every step, and its examples parse.
func TestScenarioDocs(t *testing.T) {
	page, err := os.ReadFile("../docs/develop/testing.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "\n## Scenarios\n")
	text, _, _ = strings.Cut(text, "\n## ")
	var patterns []string
	for _, p := range actions {
		patterns = append(patterns, p.pattern)
	}
	for _, p := range conditions {
		patterns = append(patterns, p.pattern)
	}
	for _, p := range patterns {
		if !strings.Contains(text, "| `"+p+"` |") {
			t.Errorf("docs/develop/testing.md does not explain %q", p)
		}
	}
	for _, row := range regexp.MustCompile("(?m)^\\| `([^`]+)` \\|").FindAllStringSubmatch(text, -1) {
		known := false
		for _, p := range append(patterns, "clusters NAME…", "nodes N", "service NAME on every node", "CONDITION", "within DURATION: CONDITION", "for DURATION: CONDITION", "from here on: CONDITION", "up to here") {
			known = known || p == row[1]
		}
		if !known {
			t.Errorf("docs/develop/testing.md explains %q, which there is not", row[1])
		}
	}
	examples := regexp.MustCompile("(?s)```scenario\n(.*?)```").FindAllStringSubmatch(text, -1)
	if len(examples) == 0 {
		t.Error("docs/develop/testing.md has no example")
	}
	for _, e := range examples {
		if _, err := ParseScenario("docs/develop/testing.md", []byte(e[1]), false); err != nil {
			t.Error(err)
		}
	}
}
