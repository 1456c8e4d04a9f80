package inspectcmd

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func TestUISuggestsCommandsForTheSameAgent(t *testing.T) {
	cmd := &cobra.Command{}
	cmd.Flags().String("kubeconfig", "prod.yaml", "")
	cmd.Flags().String("node", "node2", "")
	if got, want := strings.Join(contextFlags(cmd, "east"), " "), "--context east --kubeconfig prod.yaml --node node2"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// twoClusters is a test-bed with two nodes in east.
type twoClusters struct{}

func (twoClusters) SocketOf(_, node string) (string, error) { return node + ".sock", nil }
func (twoClusters) SocketHere() (string, bool)              { return "", false }
func (twoClusters) Nodes(string) []string                   { return []string{"east/node1", "east/node2", "west/node1"} }

func TestUIStaysInTheSelectedCluster(t *testing.T) {
	e := &cli.Env{Connect: api.NewClient, Testbed: twoClusters{}, Getenv: func(string) string { return "" }}
	cmd := &cobra.Command{}
	cli.AddSocketFlags(cmd, e)
	if err := cmd.ParseFlags([]string{"--node", "east/node2"}); err != nil {
		t.Fatal(err)
	}

	var clients UIClients
	defer clients.Close()
	source, err := localUISource(e, cmd, &clients)
	if err != nil || len(source) != 2 || source[0].Name != "east/node2" || source[1].Name != "east/node1" {
		t.Errorf("got %+v, %v; want east/node2, and then east/node1", source, err)
	}
}
