package inspectcmd

import (
	"strings"
	"testing"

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
