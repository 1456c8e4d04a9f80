package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/shell"
)

// PrintNext suggests follow-up commands. It writes to stderr, to keep them out of
// piped output.
func (con *Console) PrintNext(f render.Format, lines ...string) {
	if f != render.FormatTable {
		return
	}
	for _, line := range lines {
		fmt.Fprintf(con.Err, "next: %s\n", line)
	}
}

// ContextArg returns a context's name for a suggested command, or a placeholder
// if the name is empty or needs quoting.
func ContextArg(context string) string {
	if shell.Quote(context) == context {
		return context
	}
	return "THIS"
}

// AgentFlags returns the flags with which a suggested command reaches the same
// agent as cmd, each after a space.
func (e *Env) AgentFlags(cmd *cobra.Command) (flags string) {
	if e.Context != "" {
		flags = " --context " + shell.Quote(e.Context)
	}
	for _, name := range []string{"kubeconfig", "node", "dir", "socket"} {
		if value, _ := cmd.Flags().GetString(name); value != "" {
			flags += " --" + name + " " + shell.Quote(value)
		}
	}
	return render.Printable(flags)
}

// HintsAfterInstall returns the commands to suggest after an install.
func HintsAfterInstall(context string) []string {
	return []string{
		"clustermesh install --context OTHER   # install Causeway in another cluster",
		fmt.Sprintf("clustermesh connect --context %s --to OTHER   # connect the two clusters", ContextArg(context)),
	}
}

// HintsAfterConnect returns the commands to suggest after a connect.
func HintsAfterConnect(context string) []string {
	return []string{
		"kubectl annotate service NAME service.cilium.io/global=true   # in both clusters, to make a Service global",
		fmt.Sprintf("clustermesh top --context %s   # watch clusters, connections and problems", ContextArg(context)),
	}
}
