package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/version"
	"causeway/observe/api"
	"causeway/observe/overview/incident"
)

// fakeCluster has the status of each of east's nodes, or nil for one that does not answer.
// Without --node, the CLI reaches node1.
type fakeCluster map[string]*api.Status

func eastNode(name, agentVersion string, problems ...api.Problem) *api.Status {
	s := &api.Status{Cluster: "east", ClusterID: 1, Node: name, Version: agentVersion}
	for _, n := range []string{"node1", "node2", "node3"} {
		s.Gossip.Nodes = append(s.Gossip.Nodes, api.NodeLiveness{Cluster: "east", Node: n, State: identity.NodeAlive})
	}
	s.AddProblems(problems...)
	s.OK = len(s.Problems) == 0
	return s
}

// status responds as a node's agent does.
func (c fakeCluster) status(node string, wholeCluster bool) *api.Status {
	if !wholeCluster || version.IsPrevious(c[node].Version) {
		return c[node]
	}

	var parts []api.Findings
	for name, s := range c {
		switch {
		case s == nil:
			parts = append(parts, api.Findings{Silent: []api.SilentNode{{Node: "east/" + name, Error: "not responding"}}})
		case version.IsPrevious(s.Version):
			parts = append(parts, api.Findings{Older: []string{"east/" + name}})
		default:
			parts = append(parts, incident.FindingsOf(s))
		}
	}
	return incident.ForCluster(c[node], incident.Merge(parts...))
}

func (c fakeCluster) run(t *testing.T, line string) result {
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, nil)
	e.InCluster = func(cmd *cobra.Command, name, node string) (*api.Client, error) {
		if node == "" {
			node, _ = cmd.Flags().GetString("node")
		}
		if node == "" {
			node = "node1"
		}
		if c[node] == nil {
			return nil, errors.New("not responding")
		}

		agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			api.Answer(w, c.status(node, r.URL.Query().Get("scope") == "cluster"), nil)
		}))
		t.Cleanup(agent.Close)
		return api.NewDialingClient(name, func(ctx context.Context) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", agent.Listener.Addr().String())
		}), nil
	}
	code := run(t.Context(), e, strings.Fields(line))
	return result{code, out.String(), errs.String()}
}

func TestAContextGivesTheClustersStatus(t *testing.T) {
	full := api.Problem{ID: problem.StateDir, Message: "the disk is full"}
	const want = "east: problems\n  - the disk is full (reported by east/node3) [state-not-saved]\n\n" +
		"  Cluster     ID 1, 3 of 3 nodes answered\n"

	now := version.Current()
	for _, versions := range [][2]string{{now, now}, {now, version.Previous}, {version.Previous, now}, {version.Previous, version.Previous}} {
		c := fakeCluster{
			"node1": eastNode("node1", versions[0]), "node2": eastNode("node2", now), "node3": eastNode("node3", versions[1], full),
		}
		if got := c.run(t, "status --context east"); got.code != cli.ExitFailed || !strings.HasPrefix(got.out, want) {
			t.Errorf("%v: got %+v", versions, got)
		}
		if got := c.run(t, "status --context east --node node2"); got.code != cli.ExitOK || !strings.HasPrefix(got.out, "east/node2: ok\n") {
			t.Errorf("%v, for one node: got %+v", versions, got)
		}

		var s api.Status
		err := json.Unmarshal([]byte(c.run(t, "status --context east -o json").out), &s)
		if err != nil || s.OK || len(s.Problems) != 1 || s.ProblemDetails[0].ID != full.ID || s.Findings.Answered.Count != 3 {
			t.Errorf("%v, as JSON: got %+v, %v", versions, s, err)
		}

		c["node3"] = eastNode("node3", versions[1])
		if got := c.run(t, "status --context east --wait 1m"); got.code != cli.ExitOK || !strings.HasPrefix(got.out, "east: ok\n") {
			t.Errorf("%v, after the repair: got %+v", versions, got)
		}
	}
}

func TestTheNextCommandGoesToANodeThatSeesTheFault(t *testing.T) {
	now := version.Current()
	pod := api.Problem{ID: problem.PodNetwork, Message: "a pod is not in the mesh"}
	for want, c := range map[string]fakeCluster{
		"Next: clustermesh endpoint list --context east --node node2\n": {"node1": eastNode("node1", now), "node2": eastNode("node2", now, pod)},
		"Next: clustermesh endpoint list --context east\n":              {"node1": eastNode("node1", now, pod), "node2": eastNode("node2", now, pod)},
	} {
		if got := c.run(t, "status --context east"); !strings.Contains(got.out, want) {
			t.Errorf("want %q, got %+v", want, got)
		}
	}
}

func TestASilentNodeMakesTheStatusUnknown(t *testing.T) {
	const want = "east: unknown\n  - the state of east/node3 is unknown: not responding [state-unknown]\n"
	for _, v := range []string{version.Current(), version.Previous} {
		c := fakeCluster{"node1": eastNode("node1", v), "node2": eastNode("node2", v), "node3": nil}
		if got := c.run(t, "status --context east"); got.code != cli.ExitFailed || !strings.HasPrefix(got.out, want) {
			t.Errorf("%s: got %+v", v, got)
		}
	}
}
